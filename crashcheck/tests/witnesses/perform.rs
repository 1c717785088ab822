//! Performs the steps of a generated program.
//!
//! Descriptors and mappings stay open until the program ends, because FUSE writes dirty pages back when one is closed.

use std::fs::{self, File};
use std::io::{self, IoSlice, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use memmap2::{MmapMut, MmapOptions};
use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_getfl, fcntl_setfl};
use rustix::io::ReadWriteFlags;

use super::generate::{BLOCK, Call, FIRST_BLOCKS, Integrity, MOST_BLOCKS, Request, STORE, Step, Via};
use super::rings;

/// The directory under test, within a program's home.
pub(crate) const DATA: &str = "data";
const FILES: [&str; 2] = ["a", "b"];
/// The file that copies read from.
const SOURCE: &str = "source";

/// Creates a program's home with its initial files.
pub(crate) fn set_up(home: &Path) -> io::Result<()> {
    fs::create_dir_all(home.join(DATA))?;
    for (name, letter, blocks) in
        [(FILES[0], b'A', FIRST_BLOCKS), (FILES[1], b'B', FIRST_BLOCKS), (SOURCE, b'S', 2)]
    {
        let mut file = File::create_new(home.join(DATA).join(name))?;
        // One write could make a large folio, whose blocks are only written back together.
        (0..blocks).try_for_each(|_| file.write_all(&[letter; BLOCK as usize]))?;
    }
    Ok(())
}

/// A running program.
pub(crate) struct Run {
    home: PathBuf,
    done: u8,
    paths: [PathBuf; 2],
    files: [File; 2],
    maps: [MmapMut; 2],
    source: File,
    kept_open: Vec<File>,
}

fn map(file: &File) -> io::Result<MmapMut> {
    #[expect(unsafe_code, reason = "a program that writes through a mapping has to map")]
    // SAFETY: only this thread has the file, and it stores only within the file's current length.
    let map = unsafe { MmapOptions::new().len((MOST_BLOCKS * BLOCK) as usize).map_mut(file) }?;
    Ok(map)
}

fn splice(from: &io::PipeReader, to: &File, mut offset: u64, len: usize) -> nix::Result<usize> {
    let (from, to, offset) = (from.as_raw_fd(), to.as_raw_fd(), (&raw mut offset).cast());
    #[expect(unsafe_code, reason = "no enabled feature of a dependency wraps splice")]
    // SAFETY: the kernel updates the offset, which outlives the call.
    let written = unsafe { nix::libc::splice(from, std::ptr::null_mut(), to, offset, len, 0) };
    nix::errno::Errno::result(written).map(isize::cast_unsigned)
}

impl Run {
    pub(crate) fn start(home: &Path) -> io::Result<Self> {
        let paths = FILES.map(|name| home.join(DATA).join(name));
        let open = |path| File::options().read(true).write(true).open(path);
        let files = [open(&paths[0])?, open(&paths[1])?];
        let (maps, source) = ([map(&files[0])?, map(&files[1])?], File::open(home.join(DATA).join(SOURCE))?);
        Ok(Self { home: home.to_owned(), done: 0, paths, files, maps, source, kept_open: Vec::new() })
    }

    /// Step 1 stores the letter `c` and writes `C`, step 2 `d` and `D`, and so on.
    pub(crate) fn step(&mut self, step: &Step) -> anyhow::Result<()> {
        for (file, block) in &step.stores {
            self.maps[*file][(block * BLOCK) as usize..][..STORE].fill(b'c' + self.done);
        }
        self.call(step.file, &step.call).with_context(|| format!("{step:?}"))?;
        self.done += 1;
        Ok(())
    }

    fn call(&mut self, number: usize, call: &Call) -> anyhow::Result<()> {
        let (file, path, data) = (&self.files[number], &self.paths[number], self.home.join(DATA));
        let (inside, outside) = (data.join(self.done.to_string()), self.home.join(self.done.to_string()));
        let zero = |mode, range: &Range<u64>| {
            fallocate(file, mode | FallocateFlags::KEEP_SIZE, range.start, range.end - range.start)
        };
        match call {
            Call::Write { range, via, is_direct, sync } => {
                let (file, flags) = self.open(number, *via, *is_direct, *sync)?;
                ensure!(
                    self.write(&file, range, *via, flags)? as u64 == range.end - range.start,
                    "a short write"
                );
                self.kept_open.push(file);
            }
            Call::Sync { integrity, ring: Some(ring) } => rings::sync(*ring, file, *integrity)?,
            Call::Sync { integrity: Integrity::Data, .. } => file.sync_data()?,
            Call::Sync { integrity: Integrity::File, .. } => file.sync_all()?,
            Call::Msync(range) => {
                self.maps[number].flush_range(range.start as usize, (range.end - range.start) as usize)?
            }
            Call::Syncfs { on_parent } => {
                rustix::fs::syncfs(File::open(if *on_parent { &self.home } else { &data })?)?
            }
            Call::SyncDir => File::open(data)?.sync_all()?,
            Call::SetLen(len) => file.set_len(*len)?,
            Call::Allocate(len) => fallocate(file, FallocateFlags::empty(), 0, *len)?,
            Call::Punch(range) => zero(FallocateFlags::PUNCH_HOLE, range)?,
            Call::ZeroRange(range) => zero(FallocateFlags::ZERO_RANGE, range)?,
            Call::Rename => {
                fs::rename(path, &inside)?;
                self.paths[number] = inside;
            }
            Call::Enter { by_link, is_synced } => {
                let mut new = File::create_new(&outside)?;
                new.write_all(&[b'C' + self.done; BLOCK as usize])?;
                if *is_synced {
                    new.sync_all()?;
                }
                if *by_link { fs::hard_link(outside, inside)? } else { fs::rename(outside, path)? }
            }
            Call::Leave { by_link: true } => fs::hard_link(path, outside)?,
            Call::Leave { by_link: false } => fs::rename(path, outside)?,
        }
        Ok(())
    }

    /// Opens a file again for one write, and returns it with the flags for that call.
    fn open(
        &self,
        number: usize,
        via: Via,
        is_direct: bool,
        sync: Option<(Integrity, Request)>,
    ) -> io::Result<(File, ReadWriteFlags)> {
        let asked = |request, [none, data, file]: [i32; 3]| match sync {
            Some((Integrity::Data, by)) if by == request => data,
            Some((Integrity::File, by)) if by == request => file,
            _ => none,
        };
        let open_flags = [0, nix::libc::O_DSYNC, nix::libc::O_SYNC];
        let flags = asked(Request::Open, open_flags) | if is_direct { nix::libc::O_DIRECT } else { 0 };
        let path = format!("/proc/self/fd/{}", self.files[number].as_raw_fd());
        let file = File::options().write(true).append(via == Via::Append).custom_flags(flags).open(path)?;
        fcntl_setfl(
            &file,
            fcntl_getfl(&file)? | OFlags::from_bits_retain(asked(Request::Fcntl, open_flags).cast_unsigned()),
        )?;
        let per_call = asked(Request::PerCall, [0, nix::libc::RWF_DSYNC, nix::libc::RWF_SYNC]);
        Ok((file, ReadWriteFlags::from_bits_retain(per_call.cast_unsigned())))
    }

    fn write(
        &self,
        mut file: &File,
        range: &Range<u64>,
        via: Via,
        flags: ReadWriteFlags,
    ) -> io::Result<usize> {
        let (mut at, len) = (range.start, (range.end - range.start) as usize);
        // Direct I/O needs an aligned buffer.
        let mut bytes = MmapMut::map_anon(len)?;
        bytes.fill(b'C' + self.done);
        Ok(match via {
            Via::Pwrite => file.write_at(&bytes, at)?,
            Via::Append => file.write(&bytes)?,
            Via::Pwritev2 => rustix::io::pwritev2(file, &[IoSlice::new(&bytes)], at, flags)?,
            Via::Ring(ring) => rings::write(ring, file, &bytes, at, flags)?,
            Via::CopyFileRange => {
                rustix::fs::copy_file_range(&self.source, Some(&mut 0), file, Some(&mut at), len)?
            }
            Via::Sendfile => {
                file.seek(SeekFrom::Start(at))?;
                rustix::fs::sendfile(file, &self.source, Some(&mut 0), len)?
            }
            Via::Splice => {
                let (from, mut into) = io::pipe()?;
                into.write_all(&bytes)?;
                splice(&from, file, at, len)?
            }
        })
    }
}
