//! Non-blocking pipes to untrusted programs, bounded in memory and time.
//!
//! Only [`ready`] and [`wait`] block, and both have a deadline. One read takes only the bytes that were available when
//! it began, so a program that writes endlessly cannot stall the reader.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// How much of a line is kept.
pub const MOST_LINE: usize = 1 << 16;

/// Which part of a stream is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The first bytes, up to this many.
    First(usize),
    /// The last bytes, up to this many.
    Last(usize),
}

/// A stream that is read.
#[derive(Debug)]
pub struct Capture {
    from: File,
    keep: Keep,
    bytes: Vec<u8>,
    over: bool,
    closed: bool,
}

/// A stream that is written.
#[derive(Debug)]
pub struct Feed {
    to: File,
    rest: Vec<u8>,
}

/// Makes a pipe end non-blocking.
///
/// # Errors
/// If a system call fails.
pub fn unwaiting(end: impl Into<OwnedFd>) -> io::Result<File> {
    let end = File::from(end.into());
    let flags = OFlag::from_bits_retain(fcntl(end.as_fd(), FcntlArg::F_GETFL)?);
    fcntl(end.as_fd(), FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(end)
}

/// Passes the available bytes of a pipe to `take`, and returns whether the stream has ended.
///
/// # Errors
/// If it cannot be read.
pub fn read_present(from: &mut File, take: &mut dyn FnMut(&[u8])) -> io::Result<bool> {
    let mut buffer = [0; 1 << 14];
    // Read an empty pipe once, to detect end of file.
    let mut left = usize::try_from(ioctl_fionread(&*from)?).unwrap_or(usize::MAX).max(1);
    while left > 0 {
        let most = left.min(buffer.len());
        match from.read(&mut buffer[..most]) {
            Ok(0) => return Ok(true),
            Ok(n) => {
                take(&buffer[..n]);
                left -= n;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(e) => return Err(e),
        }
    }
    Ok(false)
}

impl Capture {
    /// A stream of which a part is kept.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn new(from: impl Into<OwnedFd>, keep: Keep) -> io::Result<Self> {
        Ok(Self { from: unwaiting(from)?, keep, bytes: Vec::new(), over: false, closed: false })
    }

    /// Reads the available bytes.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn take(&mut self) -> io::Result<()> {
        let Self { from, keep, bytes, over, closed } = self;
        if !*closed {
            *closed = read_present(from, &mut |piece| match *keep {
                Keep::First(most) => {
                    let space = most - bytes.len();
                    bytes.extend_from_slice(&piece[..piece.len().min(space)]);
                    *over |= piece.len() > space;
                }
                Keep::Last(most) => {
                    bytes.extend_from_slice(piece);
                    let more = bytes.len().saturating_sub(most);
                    bytes.drain(..more);
                }
            })?;
        }
        Ok(())
    }

    /// What is kept.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Removes and returns the first complete line that is not blank.
    pub fn line(&mut self) -> Option<String> {
        let blank = self.bytes.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        self.bytes.drain(..blank);
        let end = self.bytes.iter().position(|byte| *byte == b'\n')?;
        let line: Vec<u8> = self.bytes.drain(..=end).collect();
        Some(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Whether anything other than whitespace is buffered.
    #[must_use]
    pub fn has_words(&self) -> bool {
        !self.bytes.iter().all(u8::is_ascii_whitespace)
    }

    /// Whether the stream exceeded a [`Keep::First`] limit.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.over
    }

    /// Whether it has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// The descriptor to poll for input, unless the stream has ended.
    #[must_use]
    pub fn wanted(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        (!self.closed).then(|| (self.from.as_fd(), PollFlags::POLLIN))
    }
}

impl Feed {
    /// A stream to write to.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn new(to: impl Into<OwnedFd>) -> io::Result<Self> {
        Ok(Self { to: unwaiting(to)?, rest: Vec::new() })
    }

    /// Queues bytes for writing.
    pub fn give(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
    }

    /// Writes what the other end has room for.
    ///
    /// # Errors
    /// If the other end is closed.
    pub fn push(&mut self) -> io::Result<()> {
        while !self.rest.is_empty() {
            match self.to.write(&self.rest) {
                Ok(n) => drop(self.rest.drain(..n)),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Whether all was written.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// The descriptor to poll for space, unless everything is written.
    #[must_use]
    pub fn wanted(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        (!self.is_done()).then(|| (self.to.as_fd(), PollFlags::POLLOUT))
    }
}

/// Splits a stream into lines, truncated to [`MOST_LINE`] bytes.
#[derive(Debug, Default)]
pub struct Lines {
    begun: Vec<u8>,
    over: bool,
}

impl Lines {
    /// Calls `each` for every line that ends in `piece`, with whether it was truncated.
    pub fn take(&mut self, piece: &[u8], each: &mut dyn FnMut(&str, bool)) {
        let mut parts = piece.split(|byte| *byte == b'\n').peekable();
        while let Some(part) = parts.next() {
            let space = MOST_LINE - self.begun.len();
            self.begun.extend_from_slice(&part[..part.len().min(space)]);
            self.over |= part.len() > space;
            // The last part has no end yet.
            if parts.peek().is_some() {
                each(String::from_utf8_lossy(&self.begun).trim_end_matches('\r'), self.over);
                *self = Self::default();
            }
        }
    }
}

/// Waits until a descriptor is ready. Returns `false` at the deadline.
///
/// # Errors
/// If a system call fails.
pub fn ready(ends: &[Option<(BorrowedFd<'_>, PollFlags)>], until: Instant) -> io::Result<bool> {
    let mut polled: Vec<PollFd<'_>> =
        ends.iter().flatten().map(|(end, what)| PollFd::new(*end, *what)).collect();
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let millis = i32::try_from(left.as_micros().div_ceil(1000)).unwrap_or(i32::MAX);
        match poll(&mut polled, PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX)) {
            Ok(0) if left.is_zero() => return Ok(false),
            Ok(0) | Err(nix::errno::Errno::EINTR) => {}
            Ok(_) => return Ok(true),
            Err(e) => return Err(e.into()),
        }
    }
}

/// Waits for a process while capturing its output. Returns `None` on a timeout, or if a stream exceeds its limit.
///
/// # Errors
/// If a system call fails.
pub fn wait(child: &mut Child, captures: &mut [Capture], limit: Duration) -> io::Result<Option<ExitStatus>> {
    if let Some(status) = child.try_wait()? {
        // It has been reaped, so there is no PID left to watch.
        captures.iter_mut().try_for_each(Capture::take)?;
        return Ok(Some(status));
    }
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let end = Some((process.as_fd(), PollFlags::POLLIN));
    let until = Instant::now() + limit;
    loop {
        let wanted: Vec<_> = captures.iter().map(Capture::wanted).chain([end]).collect();
        if !ready(&wanted, until)? {
            return Ok(None);
        }
        drop(wanted);
        let has_ended = ready(&[end], Instant::now())?;
        // Read after checking for exit, so that its last output is included.
        captures.iter_mut().try_for_each(Capture::take)?;
        if captures.iter().any(Capture::is_over) {
            return Ok(None);
        }
        if has_ended {
            return child.wait().map(Some);
        }
        // A process that writes endlessly is always ready, so check the deadline here too.
        if Instant::now() >= until {
            return Ok(None);
        }
    }
}

/// The last line that is not blank.
#[must_use]
pub fn last_line(text: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(text);
    text.lines().rfind(|line| !line.trim().is_empty()).map(|line| line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::time::{Duration, Instant};

    use super::{Capture, Feed, Keep, Lines, MOST_LINE, ready};

    /// What is kept of 64 KiB in a pipe, and of a mebibyte that comes after it.
    fn kept(keep: Keep) -> Capture {
        let (from, mut to) = io::pipe().unwrap();
        let mut capture = Capture::new(from, keep).unwrap();
        to.write_all(&[b'a'; 1 << 16]).unwrap();
        capture.take().unwrap();
        let writer = std::thread::spawn(move || to.write_all(&[b'b'; 1 << 20]));
        while !capture.is_closed() {
            capture.take().unwrap();
        }
        writer.join().unwrap().unwrap();
        capture
    }

    #[test]
    fn captured_output_is_bounded() {
        let first = kept(Keep::First(1000));
        assert!(first.is_over() && first.bytes() == [b'a'; 1000]);
        let last = kept(Keep::Last(1000));
        assert!(!last.is_over() && last.bytes() == [b'b'; 1000]);
        let all = (1 << 20) + (1 << 16);
        let whole = kept(Keep::First(all));
        assert!(!whole.is_over() && whole.bytes().len() == all);
    }

    #[test]
    fn a_read_returns_although_the_writer_never_stops() {
        let (from, mut to) = io::pipe().unwrap();
        let mut capture = Capture::new(from, Keep::Last(1)).unwrap();
        let writer = std::thread::spawn(move || while to.write_all(&[b'y'; 1 << 12]).is_ok() {});
        for _ in 0..100 {
            capture.take().unwrap();
        }
        drop(capture);
        writer.join().unwrap();
    }

    #[test]
    fn complete_lines_are_returned_one_at_a_time() {
        let (from, mut to) = io::pipe().unwrap();
        let mut capture = Capture::new(from, Keep::First(100)).unwrap();
        to.write_all(b"one\r\n\n two\nthr").unwrap();
        capture.take().unwrap();
        assert_eq!(capture.line().as_deref(), Some("one"));
        assert!(capture.has_words());
        assert_eq!(capture.line().as_deref(), Some("two"));
        assert_eq!((capture.line(), capture.has_words()), (None, true));
    }

    #[test]
    fn a_long_line_is_truncated_and_flagged() {
        let mut lines = Lines::default();
        let mut seen = Vec::new();
        let long = vec![b'x'; MOST_LINE];
        for piece in [&b"one\ntw"[..], b"o\r\n", &long, b"\n", &long, b"y", b"\nthree\nfour"] {
            lines.take(piece, &mut |line, over| seen.push((line.len(), over)));
        }
        let all = [(3, false), (3, false), (MOST_LINE, false), (MOST_LINE, true), (5, false)];
        assert_eq!(seen, all);
    }

    #[test]
    fn a_full_pipe_does_not_block_the_writer() {
        let (from, to) = io::pipe().unwrap();
        let mut feed = Feed::new(to).unwrap();
        feed.give(&vec![0; 1 << 20]);
        feed.push().unwrap();
        assert!(!feed.is_done());
        assert!(!ready(&[feed.wanted()], Instant::now() + Duration::from_millis(20)).unwrap());
        drop(from);
        assert!(feed.push().is_err());
    }
}
