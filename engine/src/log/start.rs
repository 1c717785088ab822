//! Writes the start of a segment: the header and the state header (`Checkpoint` in the format).
//!
//! The state header survives one corrupt page: a small one is stored twice, and a large one is split into
//! parts with parity. The caller syncs.

use std::sync::Arc;

use seawall_format::control::{self, Groups};
use seawall_format::frame::{self, Draft, Encoded, FrameKind};
use seawall_format::log_manifest::LogManifest;
use seawall_format::parts::Parts;
use seawall_format::segment::{self, Header, HeaderFact};
use seawall_format::space::{self, FooterBound, Space};
use seawall_format::state::Checkpoint;
use seawall_format::types::Shape;

use super::file_cache::FileCache;
use super::{Active, SegmentReader};
use crate::failpoints::capacity;
use crate::types::error::{Error, Result};
use crate::vfs::DynFile;
use crate::vfs::write::write_all_at;

/// The contents of a state header.
pub(crate) struct InitialState {
    /// The state of all groups.
    pub encoded: Vec<u8>,
    pub groups: usize,
    pub manifest: LogManifest,
}

impl InitialState {
    /// The state of a segment of this timeline that has no groups.
    pub(crate) fn empty(timeline: u64) -> Self {
        let mut manifest = LogManifest::default();
        manifest.stamp.timeline = timeline;
        Self { encoded: control::encode(&Groups::new()), groups: 0, manifest }
    }

    /// The shortest segment that holds the state and the whole manifest, even after that has grown by a quarter.
    pub(crate) fn segment_len(&self, shape: &Shape) -> u64 {
        let bytes = (self.encoded.len() + self.manifest.packed_len() * 5 / 4) as u64;
        shape.shortest(|len| Space::of(shape, len, u64::MAX).state() >= bytes)
    }
}

/// Writes the header and state header of a segment whose name is durable, without syncing. The state and the manifest may
/// take `room` bytes together.
pub(crate) fn start_segment(
    cache: &Arc<FileCache>,
    file: Arc<DynFile>,
    header: Header,
    InitialState { encoded: state, groups, manifest }: InitialState,
    room: u64,
) -> Result<Active> {
    assert_eq!(space::fault(header.size, header.unit), None, "the segment size is valid");
    assert!(header.cut <= header.recovered_to, "rewritten records follow the cut");
    assert!(header.previous < header.segment, "a segment has a higher number than the one before");
    failpoint!(CarryForgetsVote | CarryForgetsCommit | CarryForgetsSnapshot | CarryForgetsRecords, let state = {
        let mut groups = control::decode(&state).expect("an encoded state");
        for group in groups.values_mut() {
            failpoint!(CarryForgetsVote, group.vote = None);
            failpoint!(CarryForgetsCommit, group.commit = group.purged.index);
            failpoint!(CarryForgetsSnapshot, group.snapshot = None);
            failpoint!(CarryForgetsRecords, *group = group.raft.clone().into());
        }
        control::encode(&groups)
    });
    let spare = capacity("manifest bytes", 100..=(room as usize).saturating_sub(state.len()));
    let room = room.min((state.len() + spare) as u64);
    let state = manifest.add_to(state, room);
    let (path, place) = (segment::file_name(header.segment), header.place());
    let fail = |e| Error::Io { doing: "write the start of", path: path.clone(), source: e };
    let parts = Parts::of(state.len(), header.unit);
    let named = parts.map(|parts| parts.encode());
    let payload = Checkpoint::around(header.previous, header.recovered_to, named.as_ref().unwrap_or(&state));
    let state_len = payload.len().max(state.len());
    let mut first = state_header_frame(&header, &payload, header.unit, true);
    let mut start = manifest.stamp.after_header(&header);
    let read = Header::decode(&start, header.segment, &header.identity);
    assert_eq!(read, HeaderFact::Ours(header), "the encoded bytes pass the decoder's checks");
    start.extend_from_slice(&first.bytes);
    write_all_at(&*file, &start, 0).map_err(fail)?;
    first.make_twin(place.salt());
    let mut offset = header.unit + first.header.twin;
    // Returns the offset after the frame.
    let write = |frame: &Encoded, offset: u32| {
        let end = offset + frame.header.frame_len;
        assert!(u64::from(end) <= header.size, "a state header fits a segment");
        write_all_at(&*file, &frame.bytes, offset.into()).map(|()| end).map_err(fail)
    };
    offset = write(&first, offset)?;
    if let Some(parts) = parts {
        let cut = parts.cut(state);
        failpoint!(PartsWithoutParity, let cut = [&cut[..state_len], &vec![0; cut.len() - state_len]].concat());
        for part in cut.chunks(parts.each()) {
            offset = write(&state_header_frame(&header, part, offset, false), offset)?;
        }
    }
    Ok(Active {
        header,
        manifest,
        offset,
        start: offset,
        frames: 0,
        chain: first.header.chain_after(),
        echo: Vec::new(),
        history: Default::default(),
        reader: Arc::new(SegmentReader::new(cache.pin(path, file.clone()), place.salt(), None)),
        file,
        space: Space::new(header.size, header.unit, u64::MAX),
        footer: FooterBound::fresh(state_len, groups),
        largest_state: state_len as u64,
    })
}

/// Encodes the frame of a state header, or of one of its parts.
fn state_header_frame(header: &Header, payload: &[u8], offset: u32, twin: bool) -> Encoded {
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
    assert!(encoded.header.adds_up(header.unit), "the encoded bytes pass the decoder's checks");
    encoded
}
