//! An input for both readers, and what they must decode from it.

use seawall::Digest;
use seawall::vfs::mem::Image;
use seawall_format::frame::Place;

/// What the readers must decode.
#[derive(Clone, Debug)]
pub(super) enum DecodeRequest {
    Directory,
    Segment(String),
    Identity,
    HighWater,
    /// The audit log.
    Evidence,
    Snapshot(Digest),
    /// Bytes as a frame.
    Frame {
        place: Place,
        at: u32,
        bytes: Vec<u8>,
    },
    /// The serialised state of all groups.
    State(Vec<u8>),
    /// A frame's record index, or its repeated record headers.
    Items {
        bytes: Vec<u8>,
        is_echo: bool,
    },
}

/// One input.
#[derive(Clone, Debug)]
pub(super) struct ReaderCase {
    /// The kind that it is counted under.
    pub(super) kind: &'static str,
    /// The store that it came from.
    pub(super) base: usize,
    /// The modified store.
    pub(super) image: Image,
    /// What to decode.
    pub(super) ask: DecodeRequest,
}
