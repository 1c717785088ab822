//! What an engine reads that does not check: bytes whose checksums agree with whatever they say.
//!
//! I own one row for each checksum of the format that its decoders look at. To believe damaged bytes, and to read
//! bytes that were made to be believed, is the same; so the decoders need no switch. I do not know who reads.

use seawall_format::mend::{self, frames};
use seawall_format::segment::{is_spare, parse_name};
use seawall_format::{evidence, highwater, identity};

table! {
    /// What is believed, whatever its checksum says; with its name among the planted bugs, and the bug in one line.
    pub enum Unchecked: (&'static str, &'static str) {
        /// The identity file.
        Identity = ("IdentityUnchecked", "the identity has no checksum"),
        /// The high-water file.
        HighWater = ("HighWaterUnchecked", "the high-water file has no checksum"),
        /// The evidence file.
        Evidence = ("EvidenceUnchecked", "the evidence file has no checksum"),
        /// The header of a segment.
        SegmentHeader = ("HeaderUnchecked", "a segment's header has no checksum"),
        /// The tables, the state and the trailer of a footer.
        Footer = ("FooterUnchecked", "a footer's tables, state and trailer have no checksum"),
        /// The header of a frame.
        FrameHeader = ("FrameHeaderUnchecked", "a frame's header has no checksum"),
        /// The names in a frame.
        Directory = ("DirectoryUnchecked", "a frame's names have no checksum"),
        /// The payloads of a frame.
        Payload = ("PayloadUnchecked", "payloads have no checksum"),
        /// Every frame, wherever it was written: no salt, no place, no position and no chain tell an old one from a new one.
        StaleFrame = (
            "StaleFramePasses",
            "no salt, no place, no position and no chain tell an old frame from a new one",
        ),
    }
}

impl Unchecked {
    /// Whether it is in the file of this name.
    pub(super) fn is_in(self, file: &str) -> bool {
        match self {
            Self::Identity => file == identity::NAME,
            Self::HighWater => file == highwater::NAME,
            Self::Evidence => file == evidence::NAME,
            _ => parse_name(file).is_some() || is_spare(file),
        }
    }

    /// Makes the file's bytes be believed.
    pub(super) fn mend(self, bytes: &mut [u8]) {
        match self {
            Self::Identity => return mend::identity(bytes),
            Self::HighWater => return mend::high_water(bytes),
            Self::Evidence => return mend::evidence(bytes),
            Self::SegmentHeader => return mend::segment_header(bytes),
            _ => {}
        }
        // Without a header nothing says where frames stand.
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
