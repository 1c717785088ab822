//! Simulates an engine that skips a checksum, with one variant for each checksum in the format.
//!
//! The wrapper recomputes the checksum over whatever bytes it reads, so that it always matches. That is equivalent to
//! not verifying it, and needs no failpoint in the decoders.

use seawall_format::mend::{self, frames};
use seawall_format::segment::{is_spare, parse_name};
use seawall_format::{evidence, highwater, identity};

table! {
    /// A structure whose checksum is ignored, with the bug's name and description.
    pub enum Unchecked: (&'static str, &'static str) {
        /// The identity file.
        Identity = ("IdentityUnchecked", "the identity has no checksum"),
        /// The high-water file.
        HighWater = ("HighWaterUnchecked", "the high-water file has no checksum"),
        /// The audit log.
        Evidence = ("EvidenceUnchecked", "the audit log has no checksum"),
        /// The header of a segment.
        SegmentHeader = ("HeaderUnchecked", "a segment's header has no checksum"),
        /// The tables, the state and the trailer of a footer.
        Footer = ("FooterUnchecked", "a footer's tables, state and trailer have no checksum"),
        /// The header of a frame.
        FrameHeader = ("FrameHeaderUnchecked", "a frame's header has no checksum"),
        /// The record index of a frame.
        Directory = ("DirectoryUnchecked", "a frame's record index has no checksum"),
        /// The payloads of a frame.
        Payload = ("PayloadUnchecked", "payloads have no checksum"),
        /// Everything that distinguishes a stale frame from a current one: salt, location, position and hash chain.
        StaleFrame = (
            "StaleFramePasses",
            "a stale frame passes the checks of its salt, location, position and chain",
        ),
    }
}

impl Unchecked {
    /// Returns whether the named file contains this structure.
    pub(super) fn is_in(self, file: &str) -> bool {
        match self {
            Self::Identity => file == identity::NAME,
            Self::HighWater => file == highwater::NAME,
            Self::Evidence => file == evidence::NAME,
            _ => parse_name(file).is_some() || is_spare(file),
        }
    }

    /// Recomputes this structure's checksums in a file's bytes.
    pub(super) fn mend(self, bytes: &mut [u8]) {
        match self {
            Self::Identity => return mend::identity(bytes),
            Self::HighWater => return mend::high_water(bytes),
            Self::Evidence => return mend::evidence(bytes),
            Self::SegmentHeader => return mend::segment_header(bytes),
            _ => {}
        }
        // Frames cannot be located without a valid segment header.
        let Some(place) = mend::claimed_place(bytes).filter(|_| mend::segment_header_holds(bytes)) else {
            return;
        };
        match self {
            Self::Footer => return mend::footer(bytes, &place),
            Self::StaleFrame => return mend::whole(bytes, &place),
            _ => {}
        }
        for at in frames(bytes, place.unit) {
            let raw = &mut bytes[at..];
            match self {
                Self::FrameHeader => mend::frame_header(raw, &place),
                Self::Payload => {
                    mend::payloads(raw, &place);
                    mend::frame(raw, 0, &place);
                }
                _ => mend::frame(raw, 0, &place),
            }
        }
    }
}
