//! The events of a trace, and their TLA+ syntax as `crashcheck/seawall/tla/SeawallTrace.tla` expects it.
//!
//! Files are numbered from 1 and frames from 0. A position is a number of frames.

use std::fmt;

/// An operation on the disk, or a result returned to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A file became a segment.
    Name { file: usize, segment: u64 },
    /// A segment was recycled.
    Spare(usize),
    /// A file was removed.
    Gone(usize),
    /// A segment was preallocated.
    Made(usize),
    /// The directory was synced.
    Dir,
    /// A file was synced.
    Sync(usize),
    /// The segment and state headers were written, with where the previous segment ends and how far recovery rewrote.
    Head { file: usize, segment: u64, cut: usize, recovered_to: usize },
    /// A frame was written with this durable watermark. `again` means that recovery rewrote it.
    Frame { file: usize, segment: u64, position: usize, mark: usize, frame: usize, again: bool },
    /// A footer's tables were written.
    Tables(usize),
    /// A footer's trailer was written, with the last position, what sealed it (`rot`, `close` or `rec`) and the successor.
    Foot { file: usize, segment: u64, position: usize, by: &'static str, next: u64 },
    /// A slot of the high-water file was written.
    High { segment: u64, position: usize },
    /// The high-water file was synced.
    HighSync,
    /// Everything up to this position was acknowledged.
    Ack(usize),
    /// The engine was closed or dropped.
    Die,
    /// An open recovered this many frames.
    Opened(usize),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name { file, segment } => write!(f, "<<\"name\", {file}, {segment}>>"),
            Self::Spare(file) => write!(f, "<<\"spare\", {file}>>"),
            Self::Gone(file) => write!(f, "<<\"gone\", {file}>>"),
            Self::Made(file) => write!(f, "<<\"mk\", {file}>>"),
            Self::Dir => f.write_str("<<\"dir\">>"),
            Self::Sync(file) => write!(f, "<<\"sync\", {file}>>"),
            Self::Head { file, segment, cut, recovered_to } => {
                write!(f, "<<\"head\", {file}, {segment}, {cut}, {recovered_to}>>")
            }
            Self::Frame { file, segment, position, mark, frame, again } => {
                let kind = if *again { "r" } else { "b" };
                write!(f, "<<\"frame\", {file}, {segment}, {position}, {mark}, \"f{frame}\", \"{kind}\">>")
            }
            Self::Tables(file) => write!(f, "<<\"tables\", {file}>>"),
            Self::Foot { file, segment, position, by, next } => {
                write!(f, "<<\"foot\", {file}, {segment}, {position}, \"{by}\", {next}>>")
            }
            Self::High { segment, position } => write!(f, "<<\"hw\", {segment}, {position}>>"),
            Self::HighSync => f.write_str("<<\"hws\">>"),
            Self::Ack(position) => write!(f, "<<\"ack\", {position}>>"),
            Self::Die => f.write_str("<<\"die\">>"),
            Self::Opened(frames) => write!(f, "<<\"opened\", {frames}>>"),
        }
    }
}
