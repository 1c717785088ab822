//! The rule that a file is complete once it has moved from a temporary name to a lasting one.
//!
//! Only the outcome decides what a name is. It lasts if the directory has it after the run, so a rotated log and a scratch
//! directory are not judged. A name also lasts if the file keeps it over an acknowledgement, as a job in a queue does.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use super::lives::{Arrival, Life, Lives};
use super::{agree_up_to, bodies_at, files};
use crate::explore::expect::Reason;
use crate::trace::crash_states::{MicroTrace, State};
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::{Ino, Op};

/// What a file must hold under one name.
#[derive(Debug)]
struct Contents {
    path: String,
    body: Body,
    /// How many of its first bytes the program leaves alone afterwards.
    unchanged: u64,
    /// The lengths that the program gives it afterwards.
    lengths: RangeInclusive<u64>,
}

#[derive(Debug)]
pub(super) struct Published(HashMap<Ino, Vec<Contents>>);

impl Published {
    pub(super) fn new(recording: &Recording, micro: &MicroTrace, lives: &Lives) -> Self {
        let mut arrivals = Vec::new();
        for (ino, life) in &lives.files {
            let publications = life.arrivals.iter().filter(|it| publishes(recording, lives, life, it));
            arrivals.extend(publications.map(|arrival| (*ino, arrival)));
        }
        let bodies = bodies_at(micro, arrivals.iter().map(|(ino, arrival)| (arrival.step, *ino)));
        let mut all: HashMap<Ino, Vec<Contents>> = HashMap::new();
        for (ino, arrival) in arrivals {
            let body = bodies[&(arrival.step, ino)].clone();
            let later = || lives.files[&ino].changes.iter().filter(|change| change.step > arrival.step);
            // A file that was only preallocated holds nothing yet.
            if body.sum == 0 && later().next().is_some() {
                continue;
            }
            let unchanged = later().map(|change| change.offset).fold(body.len, u64::min);
            let shortest = later().filter(|it| it.sets_length).map(|it| it.offset).fold(body.len, u64::min);
            let longest = if later().next().is_some() { u64::MAX } else { body.len };
            let known = all.entry(ino).or_default();
            // A state does not show which of its stays under one name it is from.
            if known.iter().all(|earlier| earlier.path != arrival.to) {
                known.push(Contents {
                    path: arrival.to.clone(),
                    body,
                    unchanged,
                    lengths: shortest..=longest,
                });
            }
        }
        Self(all)
    }

    /// Whether the rule applies to all that a file holds in the end.
    pub(super) fn covers(&self, ino: Ino) -> bool {
        self.0.get(&ino).into_iter().flatten().any(|contents| *contents.lengths.end() == contents.body.len)
    }

    pub(super) fn judge(&self, state: &State<'_>) -> Result<(), Reason> {
        let empty = Body::default();
        for (path, ino, body) in files(state) {
            let Some(wanted) = self.0.get(&ino).into_iter().flatten().find(|it| it.path == path) else {
                continue;
            };
            match body.unwrap_or(&empty) {
                body if wanted.lengths.contains(&body.len)
                    && agree_up_to(body, &wanted.body, wanted.unchanged) => {}
                Body { len: 0, .. } => return Err(format!("{path} is empty")),
                Body { sum: 0, .. } => return Err(format!("{path} holds only zeros")),
                _ => return Err(format!("{path} is there in part")),
            }
        }
        Ok(())
    }
}

pub(super) fn publishes(recording: &Recording, lives: &Lives, life: &Life, arrival: &Arrival) -> bool {
    let is_fresh =
        life.is_new || life.changes.iter().any(|change| change.step < arrival.step && change.empties());
    // A program that was killed may have left a temporary file, and an exchange always does.
    let may_be_left =
        recording.origin.exit != 0 || matches!(recording.trace.steps[arrival.step].op, Op::Exchange { .. });
    let was_temporary =
        may_be_left || arrival.from.as_ref().is_none_or(|from| !lives.paths.contains_key(from));
    let leaves = life.departures.iter().find(|step| **step > arrival.step);
    let is_acknowledged = || {
        let end = leaves.map_or(recording.trace.steps.len(), |step| *step);
        recording.acks_before(end) > recording.acks_before(arrival.step)
    };
    is_fresh && was_temporary && (lives.paths.contains_key(&arrival.to) || is_acknowledged())
}
