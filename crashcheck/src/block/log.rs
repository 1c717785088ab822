//! The log of a device's requests, in the format of dm-log-writes (Linux, `drivers/md/dm-log-writes.c`).
//!
//! A one-sector superblock holds the magic, version, entry count and sector size. Each entry is a one-sector header
//! (sector, sector count, flags, text length) followed by any written data. A mark's text is in its header sector.
//! Numbers are little-endian and 64 bits wide, except for the 32-bit sector size.
//!
//! A mark that starts with [`ACK`] is an acknowledgement. One that exceeds a sector is split, and all pieces but the
//! last start with [`ACK_PART`]. [`START`] and [`END`] enclose the workload.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};

/// Bytes in a sector.
pub const SECTOR: usize = 512;

/// The text before an acknowledgement, on the workload's output and in a mark.
pub const ACK: &str = "durable-ack ";

/// The text before a piece of an acknowledgement that is not its last.
pub const ACK_PART: &str = "durable-ack+";

/// The mark where the workload begins.
pub const START: &str = "crashcheck-start";

/// The mark where the workload has ended.
pub const END: &str = "crashcheck-end";

/// The mark where recording stopped because the log was full.
pub const FULL: &str = "crashcheck-full";

const MAGIC: u64 = 0x006a_7366_7773_6872;
const VERSION: u64 = 1;
const FLUSH: u64 = 1;
const FUA: u64 = 1 << 1;
const DISCARD: u64 = 1 << 2;
const MARK: u64 = 1 << 3;
const METADATA: u64 = 1 << 4;

const ENTRY_SECTOR: Range<usize> = 0..8;
const ENTRY_COUNT: Range<usize> = ENTRY_SECTOR.end..ENTRY_SECTOR.end + 8;
const ENTRY_FLAGS: Range<usize> = ENTRY_COUNT.end..ENTRY_COUNT.end + 8;
const ENTRY_TEXT: Range<usize> = ENTRY_FLAGS.end..ENTRY_FLAGS.end + 8;
const HEADER: usize = ENTRY_TEXT.end;

/// A request to the device, or a mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Bytes written.
    Write {
        /// Where, in bytes.
        offset: u64,
        /// The data.
        data: Arc<[u8]>,
    },
    /// A discarded range, which reads as zeros or as its old contents.
    Discard {
        /// Where, in bytes.
        offset: u64,
        /// How many.
        len: u64,
    },
    /// A cache flush: all earlier writes are durable.
    Flush,
    /// A text marker.
    Mark(String),
}

impl Entry {
    /// Whether it modifies the device.
    pub(crate) fn changes(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Discard { .. })
    }
}

/// Writes a log file, entry by entry.
#[derive(Debug)]
pub struct LogWriter<W> {
    out: W,
    entries: u64,
    bytes: u64,
}

impl<W: Write + Seek> LogWriter<W> {
    /// Begins a log.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&super_block(0))?;
        Ok(Self { out, entries: 0, bytes: SECTOR as u64 })
    }

    /// How many bytes the log has.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds an entry; writes and discards are of whole sectors.
    ///
    /// # Errors
    /// If it cannot be written, or is a mark that is no acknowledgement and longer than a sector holds.
    pub fn append(&mut self, entry: &Entry) -> io::Result<()> {
        let sectors = |bytes: u64| bytes / SECTOR as u64;
        match entry {
            Entry::Write { offset, data } => {
                self.entry(sectors(*offset), sectors(data.len() as u64), 0, "")?;
                self.bytes += data.len() as u64;
                self.out.write_all(data)
            }
            Entry::Discard { offset, len } => self.entry(sectors(*offset), sectors(*len), DISCARD, ""),
            Entry::Flush => self.entry(0, 0, FLUSH, ""),
            Entry::Mark(text) => self.mark(text),
        }
    }

    /// Writes a mark, split into pieces if it is a long acknowledgement.
    fn mark(&mut self, text: &str) -> io::Result<()> {
        const CAPACITY: usize = SECTOR - HEADER;
        let Some(mut ack) = text.strip_prefix(ACK).filter(|_| text.len() > CAPACITY) else {
            return self.entry(0, 0, MARK, text);
        };
        while ACK.len() + ack.len() > CAPACITY {
            let fits = (0..=CAPACITY - ACK_PART.len()).rev();
            let cut = fits.into_iter().find(|at| ack.is_char_boundary(*at)).expect("zero is a boundary");
            self.entry(0, 0, MARK, &format!("{ACK_PART}{}", &ack[..cut]))?;
            ack = &ack[cut..];
        }
        self.entry(0, 0, MARK, &format!("{ACK}{ack}"))
    }

    fn entry(&mut self, sector: u64, sectors: u64, flags: u64, text: &str) -> io::Result<()> {
        let mut header = [0; SECTOR];
        if text.len() > SECTOR - HEADER {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a mark is longer than a sector holds"));
        }
        let fields = [ENTRY_SECTOR, ENTRY_COUNT, ENTRY_FLAGS, ENTRY_TEXT];
        for (field, number) in fields.into_iter().zip([sector, sectors, flags, text.len() as u64]) {
            header[field].copy_from_slice(&number.to_le_bytes());
        }
        header[HEADER..HEADER + text.len()].copy_from_slice(text.as_bytes());
        self.entries += 1;
        self.bytes += SECTOR as u64;
        self.out.write_all(&header)
    }

    /// Ends the log: the super block says how many entries there are.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.seek(SeekFrom::Start(0))?;
        self.out.write_all(&super_block(self.entries))?;
        self.out.flush()?;
        Ok(self.out)
    }
}

fn super_block(entries: u64) -> [u8; SECTOR] {
    let mut block = [0; SECTOR];
    block[0..8].copy_from_slice(&MAGIC.to_le_bytes());
    block[8..16].copy_from_slice(&VERSION.to_le_bytes());
    block[16..24].copy_from_slice(&entries.to_le_bytes());
    block[24..28].copy_from_slice(&(SECTOR as u32).to_le_bytes());
    block
}

/// Reads a log file whole. A write that was flagged FLUSH or FUA gives a flush before or after it.
///
/// # Errors
/// If it is no log, or damaged.
pub fn read(input: &mut impl Read) -> anyhow::Result<Vec<Entry>> {
    const OTHER: &str = "this is not a log of dm-log-writes: its magic number is wrong; --save makes one";
    let mut start = [0; SECTOR];
    ensure!(input.read_exact(&mut start).is_ok() && number(&start, 0..8) == MAGIC, OTHER);
    let version = number(&start, 8..16);
    ensure!(version == VERSION, "a log of version {version}; this program reads version {VERSION}");
    let sector = u32::from_le_bytes(start[24..28].try_into().expect("four bytes")) as usize;
    let is_possible = (SECTOR..=1 << 16).contains(&sector) && sector.is_power_of_two();
    ensure!(is_possible, "entry 0: a sector of an impossible size");
    io::copy(&mut input.by_ref().take((sector - SECTOR) as u64), &mut io::sink())?;
    let mut reader = LogReader { input, sector, entries: Vec::new(), part: String::new() };
    for at in 0..number(&start, 16..24) {
        reader.entry().with_context(|| format!("entry {at}"))?;
    }
    Ok(reader.entries)
}

fn number(bytes: &[u8], at: Range<usize>) -> u64 {
    u64::from_le_bytes(bytes[at].try_into().expect("eight bytes"))
}

struct LogReader<'a, R> {
    input: &'a mut R,
    sector: usize,
    entries: Vec<Entry>,
    /// The pieces of an acknowledgement so far.
    part: String,
}

impl<R: Read> LogReader<'_, R> {
    fn entry(&mut self) -> anyhow::Result<()> {
        let mut header = vec![0; self.sector];
        match self.input.read_exact(&mut header) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => bail!("the file ends in it"),
            read => read?,
        }
        let flags = number(&header, ENTRY_FLAGS);
        ensure!(flags & !(FLUSH | FUA | DISCARD | MARK | METADATA) == 0, "unknown flags");
        let bytes = |n: u64| n.checked_mul(self.sector as u64).context("an offset or length overflows");
        let (offset, len) = (bytes(number(&header, ENTRY_SECTOR))?, bytes(number(&header, ENTRY_COUNT))?);
        if flags & MARK != 0 {
            let text = usize::try_from(number(&header, ENTRY_TEXT)).ok();
            let text = text.and_then(|n| header.get(HEADER..HEADER.checked_add(n)?));
            let text = String::from_utf8_lossy(text.context("a mark longer than its sector")?);
            self.mark(&text);
            return Ok(());
        }
        if flags & FLUSH != 0 {
            self.entries.push(Entry::Flush);
        }
        if flags & DISCARD != 0 {
            self.entries.push(Entry::Discard { offset, len });
        } else if len > 0 {
            // Grow the buffer while reading, so that a bogus length cannot exhaust memory.
            let mut data = Vec::new();
            self.input.by_ref().take(len).read_to_end(&mut data)?;
            ensure!(data.len() as u64 == len, "the file ends in its data");
            self.entries.push(Entry::Write { offset, data: data.into() });
        }
        if flags & FUA != 0 {
            self.entries.push(Entry::Flush);
        }
        Ok(())
    }

    fn mark(&mut self, text: &str) {
        if let Some(part) = text.strip_prefix(ACK_PART) {
            self.part.push_str(part);
            return;
        }
        let whole = match text.strip_prefix(ACK) {
            Some(rest) => format!("{ACK}{}{rest}", std::mem::take(&mut self.part)),
            None => text.to_owned(),
        };
        self.entries.push(Entry::Mark(whole));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    fn log() -> Vec<Entry> {
        vec![
            Entry::Write { offset: 4096, data: vec![7; 1024].into() },
            Entry::Flush,
            Entry::Discard { offset: 512, len: 8192 },
            Entry::Mark(START.to_owned()),
            Entry::Mark(format!("{ACK}{}", "é".repeat(700))),
            Entry::Mark(format!("{ACK}short")),
        ]
    }

    fn bytes(entries: &[Entry]) -> Vec<u8> {
        let mut writer = LogWriter::new(Cursor::new(Vec::new())).unwrap();
        entries.iter().for_each(|entry| writer.append(entry).unwrap());
        let length = writer.bytes();
        let bytes = writer.finish().unwrap().into_inner();
        assert_eq!(bytes.len() as u64, length);
        bytes
    }

    #[test]
    fn a_log_round_trips() {
        let bytes = bytes(&log());
        assert_eq!(read(&mut &bytes[..]).unwrap(), log());
        assert_eq!(bytes.len() % SECTOR, 0);
    }

    #[test]
    fn the_layout_matches_dm_log_writes() {
        let bytes = bytes(&log());
        assert_eq!(bytes[..8], *b"rhswfsj\0");
        // The first entry: sector 8, two sectors, no flag, and then its data.
        assert_eq!(bytes[512..544], [[8u64, 2, 0, 0].map(u64::to_le_bytes)].concat().concat());
        assert_eq!(bytes[1024..2048], [7; 1024]);
        assert_eq!(bytes[2048 + 16], 1, "the flush");
    }

    #[test]
    fn a_write_with_flush_and_fua_is_read_as_three_entries() {
        let mut bytes = bytes(&[Entry::Write { offset: 0, data: vec![1; 512].into() }]);
        bytes[512 + 16] = (FLUSH | FUA | METADATA) as u8;
        let entries = read(&mut &bytes[..]).unwrap();
        assert_eq!(entries.len(), 3);
        assert_eq!((&entries[0], &entries[2]), (&Entry::Flush, &Entry::Flush));
    }

    #[test]
    fn truncation_and_bit_flips_never_panic() {
        let good = bytes(&log());
        for end in 0..good.len() {
            read(&mut &good[..end]).unwrap_err();
        }
        for at in 0..SECTOR * 2 {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                let _ = read(&mut &bad[..]);
            }
        }
    }
}
