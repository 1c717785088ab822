//! Recognizes findings that need a narrow race on ext4.
//!
//! With `auto_da_alloc`, a rename over a file starts writeback of the new file. Its data is then lost only if the journal
//! commits the rename before that writeback finishes.

use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crashcheck_core::body::Entry;
use crashcheck_core::micro::Effect;
use crashcheck_core::trace::Op;

/// The note on such a finding.
pub(super) const RENAME_RACE: &str = "on ext4 with default options this needs a narrow race: the rename starts writeback, \
    and the journal must commit before that finishes. To see it on a real file system, run as root: \
    crashcheck block --fs ext4 --max-units 1 --omissions 0 --check 'test ! -e ready || grep -q y f' -- \
    sh -c 'yes | head -c 1M >f; sync; touch ready; for n in $(seq 10); do yes | head -c 1M >t; mv t f; sync .; done'";

/// Whether a state keeps a rename over an existing file, and loses earlier writes to the renamed file.
pub(super) fn overtakes_writeback(micro: &MicroTrace, state: &Loss) -> bool {
    let mut point = CrashPoint::new(micro);
    let first = state.lost.first().map_or(state.cut, |op| micro.op(*op).step);
    (first..state.cut).any(|step| {
        let (Op::Rename { to, .. }, Some(rename)) = (&micro.steps[step].op, micro.ops(step).next_back())
        else {
            return false;
        };
        let Effect::Names(names) = &micro.op(rename).effect else { return false };
        let Some((_, Some(Entry::File(ino)))) = names.last() else { return false };
        let is_data = |op: &u32| *op < rename && micro.op(*op).effect.file() == Some(*ino);
        if state.lost.contains(&rename) || !state.lost.iter().any(is_data) {
            return false;
        }
        point.go(step);
        point.state(&Loss { cut: step, ..Loss::default() }).list.iter().any(|listed| *listed.path == **to)
    })
}
