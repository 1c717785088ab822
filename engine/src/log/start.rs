//! Writes the start of a segment: the header and the state header (`Checkpoint` in the format).
//!
//! The state header survives one corrupt page: a small one is stored twice, and a large one is split into
//! parts with parity. The caller syncs.

use std::sync::Arc;

use seawall_format::parts::Parts;

use super::file_cache::FileCache;
use super::{Active, Readable};
use crate::control;
use crate::error::{Error, Result};
use crate::frame::{self, Draft, Encoded, FrameKind};
use crate::planted::{Bug, failpoint};
use crate::segment::{self, Header, HeaderFact};
use crate::space::{self, FooterBound, Space};
use crate::state::Checkpoint;
use crate::vfs::{Vfs, write_all_at};

/// Writes the header and state header of a segment whose name is durable, without syncing. `state` is the
/// encoded state, and `groups` the number of groups in it.
pub(crate) fn start_segment<V: Vfs>(
    cache: &Arc<FileCache<V>>,
    file: Arc<V::File>,
    header: Header,
    state: Vec<u8>,
    groups: usize,
) -> Result<Active<V>> {
    assert_eq!(space::fault(header.size, header.unit), None, "the format has such segments");
    assert!(header.cut <= header.recovered_to, "what is written again is above the cut");
    let ascends = header.previous < header.segment || V::planted(Bug::SegmentIdReused);
    assert!(ascends, "a segment has a higher number than the one before");
    let (path, place, state) = (segment::file_name(header.segment), header.place(), carried::<V>(state));
    let fail = |e| Error::Io { doing: "write the start of", path: path.clone(), source: e };
    let parts = Parts::of(state.len(), header.unit);
    let named = parts.map(|parts| parts.encode());
    let payload = Checkpoint::around(header.previous, header.recovered_to, named.as_ref().unwrap_or(&state));
    let state_len = payload.len().max(state.len());
    let mut first = checkpoint_frame(&header, &payload, header.unit, true);
    let mut start = header.encode();
    let read = Header::decode(&start, header.segment, &header.identity);
    assert_eq!(read, HeaderFact::Ours(header), "a reader takes what is written");
    start.extend_from_slice(&first.bytes);
    write_all_at::<V>(&file, &start, 0).map_err(fail)?;
    first.make_twin(place.salt());
    let mut offset = header.unit + first.header.twin;
    // Returns the offset after the frame.
    let write = |frame: &Encoded, offset: u32| {
        let end = offset + frame.header.frame_len;
        assert!(u64::from(end) <= header.size, "a checkpoint fits a segment");
        write_all_at::<V>(&file, &frame.bytes, offset.into()).map(|()| end).map_err(fail)
    };
    offset = write(&first, offset)?;
    if let Some(parts) = parts {
        let mut cut = parts.cut(state);
        if V::planted(Bug::PartsWithoutParity) {
            cut[state_len..].fill(0);
        }
        for part in cut.chunks(parts.each()) {
            offset = write(&checkpoint_frame(&header, part, offset, false), offset)?;
        }
    }
    Ok(Active {
        header,
        offset,
        chain: first.header.chain_after(),
        echo: Vec::new(),
        reader: Arc::new(Readable::new(cache.pin(path, file.clone()), place.salt(), None)),
        file,
        space: Space::new(header.size, header.unit, u64::MAX),
        footer: FooterBound::fresh(state_len, groups),
        largest_state: state_len as u64,
    })
}

/// Encodes the frame of a state header, or of one of its parts.
fn checkpoint_frame(header: &Header, payload: &[u8], offset: u32, twin: bool) -> Encoded {
    let draft = Draft {
        kind: FrameKind::Checkpoint,
        records: &[],
        echo: &[],
        state: payload,
        first: header.cut.next(),
        mark: header.cut,
        chain: header.chain,
        offset,
        twin,
        apart: usize::MAX,
    };
    let encoded = frame::encode(&draft, &header.place());
    assert!(encoded.header.adds_up(header.unit), "a reader takes what is written");
    encoded
}

/// Returns the state unchanged, unless an injected bug drops a part of it.
fn carried<V: Vfs>(coded: Vec<u8>) -> Vec<u8> {
    failpoint!(CarryForgetsRecords, return without_records(&coded));
    let forgets = [
        V::planted(Bug::CarryForgetsVote),
        V::planted(Bug::CarryForgetsCommit),
        V::planted(Bug::CarryForgetsSnapshot),
    ];
    if forgets.contains(&true) {
        let mut groups = control::decode(&coded).expect("a reader takes what is written");
        for group in groups.values_mut() {
            let [vote, commit, snapshot] = forgets;
            group.vote.take_if(|_| vote);
            group.snapshot.take_if(|_| snapshot);
            group.commit = if commit { group.purged.index } else { group.commit };
        }
        return control::encode(&groups);
    }
    coded
}

fn without_records(coded: &[u8]) -> Vec<u8> {
    let groups = control::decode(coded).expect("the writer encoded it");
    control::encode(&groups.into_iter().map(|(id, group)| (id, group.raft.into())).collect())
}
