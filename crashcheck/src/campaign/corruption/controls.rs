//! The negative controls of a sweep, which show that the read command could have noticed a corruption.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::ensure;
use strum::IntoStaticStr;

use super::elsewhere::Elsewhere;
use super::{Case, Intact, Outcome};
use crate::console::names;
use crate::explore::damage::Damage;
use crate::explore::worker::corruption::Reader;
use crashcheck_core::image::Image;

/// What the intact directory holds.
#[derive(Debug)]
pub(crate) struct Contents {
    files: Vec<String>,
    /// The symbolic links to files and directories outside it, which a sweep cannot corrupt.
    exits: Vec<String>,
    /// Absent if the user chose the files to corrupt, and so does not expect all data to be covered.
    elsewhere: Option<Elsewhere>,
}

impl Contents {
    /// Lists an image of the directory with the canonical path `dir`. `is_whole` means that every file is swept.
    pub(crate) fn new(image: &Image, dir: &Path, is_whole: bool) -> Self {
        let is_exit = |link: &&String| {
            let target = fs::canonicalize(dir.join(names::name(link)));
            target.is_ok_and(|target| !target.starts_with(dir) && (target.is_file() || target.is_dir()))
        };
        let exits = image.links.keys().filter(is_exit).cloned().collect();
        let files: Vec<String> = image.files.keys().cloned().collect();
        let paths = files.iter().map(|path| dir.join(names::name(path)));
        Self { elsewhere: is_whole.then(|| Elsewhere::new(dir, paths.collect())), files, exits }
    }
}

/// A directory for which the read command must not print the intact data.
#[derive(Clone, Copy, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Control {
    AllRemoved,
    AllOverwritten,
}

impl Control {
    pub(super) fn name(self) -> &'static str {
        self.into()
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::AllRemoved => "every file removed",
            Self::AllOverwritten => "every file overwritten",
        }
    }
}

/// The results of the controls.
#[derive(Debug)]
pub(crate) struct Controls {
    /// How many files the directory has.
    pub(super) files: usize,
    /// The corrupted files that the read command does not open.
    pub(super) unopened: Vec<String>,
    pub(super) caught: Vec<(Control, Outcome)>,
    /// Why the sweep cannot support a pass, if so.
    pub(super) objection: Option<String>,
}

impl Controls {
    /// Runs the control without which a sweep is pointless.
    pub(super) fn before(intact: &Intact, reader: &mut Reader, contents: &Contents) -> anyhow::Result<Self> {
        let (outcome, _) = intact.judge(reader.read(&removals(&contents.files))?);
        let link = contents.exits.first().map_or(String::new(), |link| format!("; {}", leads_out(link)));
        ensure!(
            outcome != Outcome::Right,
            "the read command prints the same when every file is removed: make it print the data in the directory{link}"
        );
        Ok(Self {
            files: contents.files.len(),
            unopened: Vec::new(),
            caught: vec![(Control::AllRemoved, outcome)],
            objection: None,
        })
    }

    /// Runs the controls that a pass needs, after a sweep without a finding.
    pub(super) fn after(
        &mut self,
        intact: &Intact,
        reader: &mut Reader,
        contents: &Contents,
        cases: &[Case],
    ) -> anyhow::Result<()> {
        if let Some(path) = contents.elsewhere.as_ref().and_then(|elsewhere| elsewhere.source(&intact.0)) {
            let next = "give --dir the directory with the data, or choose the files to test with --file";
            self.objection =
                Some(format!("the output comes from {}, where nothing is corrupted: {next}", path.display()));
            return Ok(());
        }
        for link in contents.exits.iter().filter(|_| contents.elsewhere.is_some()) {
            if intact.judge(reader.read(&[Damage::removal(link)])?).0 != Outcome::Right {
                let next = "copy its target into the directory, or choose the files to test with --file";
                self.objection = Some(format!("{}, but the read command needs it: {next}", leads_out(link)));
                return Ok(());
            }
        }
        let (outcome, _) = intact.judge(reader.read_overwritten(&contents.files)?);
        if outcome == Outcome::Right {
            let why = "the read command prints the same when every file is overwritten: make it print their data, \
                and give --dir the directory that holds it";
            self.objection = Some(why.to_owned());
            return Ok(());
        }
        self.caught.push((Control::AllOverwritten, outcome));
        let files = |is: fn(&&Case) -> bool| cases.iter().filter(is).map(|case| &case.damage.path).collect();
        let [swept, noticed]: [BTreeSet<_>; 2] =
            [files(|_| true), files(|case| case.outcome != Outcome::Right)];
        // A program that keeps a second copy is right although it reads these files.
        for path in swept.difference(&noticed) {
            if !reader.read_overwritten(std::slice::from_ref(*path))?.was_opened {
                self.unopened.push((*path).clone());
            }
        }
        if swept.len() < contents.files.len() && self.unopened.len() == swept.len() {
            let why = "the read command never opens the corrupted files: choose others, or make it read them";
            self.objection = Some(why.to_owned());
        }
        Ok(())
    }
}

fn removals(paths: &[String]) -> Vec<Damage> {
    paths.iter().map(|path| Damage::removal(path)).collect()
}

fn leads_out(link: &str) -> String {
    format!("the link {link} leads out of the directory, where nothing is corrupted")
}
