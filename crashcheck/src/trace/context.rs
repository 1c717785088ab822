//! What the recorder saw besides the operations. It changes no crash state, but it helps to direct the search and to
//! explain a test that could not have failed.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The circumstances of a recorded run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    /// With a server, the crash points from the start of its client to the client's exit.
    pub(crate) client: Option<RangeInclusive<usize>>,
    /// Describes the first line of output that resembles an acknowledgement, but is not one.
    pub(crate) near_miss: Option<String>,
    /// Files outside the recorded directory that the command opened for writing, and left with data.
    pub(crate) outside: Vec<String>,
    /// Whether it wrote more files there than the recorder could follow, so that the list may lack some.
    /// The file stores it after the other fields.
    #[serde(skip)]
    pub(crate) is_outside_incomplete: bool,
}

impl Context {
    /// Names the first few files outside the directory, if there are any.
    pub(crate) fn outside_text(&self) -> Option<String> {
        let (named, more) = self.outside.split_at(self.outside.len().min(3));
        let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        (!named.is_empty()).then(|| named.join(", ") + &more)
    }
}
