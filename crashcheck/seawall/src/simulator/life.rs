//! A life and its text form, which is RON and so reads like the Rust value.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::config::Config;
use super::step::Step;

/// The ledger keeps every version, so this bounds the time and memory of a replay.
const MAX_STEPS: usize = 2_000;

/// Everything that determines a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Life {
    /// How the store is set up.
    #[serde(default)]
    pub config: Config,
    /// What happens to it. After the last step the faults stop, and the store must recover.
    pub steps: Vec<Step>,
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ron::ser::to_writer(f, self).map_err(|_| fmt::Error)
    }
}

impl FromStr for Life {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let life: Self = ron::from_str(text)
            .map_err(|e| format!("{e}\nwrite a life such as '(config:[Guard],steps:[CreateGroup,Kill])'"))?;
        if life.steps.len() > MAX_STEPS {
            return Err(format!("a life has at most {MAX_STEPS} steps; remove some"));
        }
        Ok(life)
    }
}
