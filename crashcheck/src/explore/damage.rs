//! The corruptions of a sweep: where they are placed in a file, how they are named, and how they are applied.
//!
//! Places depend only on the seed and on the file's path and contents. Each one is in or next to nonzero data, so that
//! holes and preallocated space do not dilute the sweep, and each corruption changes the directory.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::str::FromStr;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crashcheck_console::names;
use crashcheck_core::image::{Content, PAGE, bytes_of};

/// The sizes of what is zeroed: a disk's sector, and a file system's block.
const SECTOR: u64 = 512;
const BLOCK: u64 = 4096;
/// A run of this many aligned bytes counts as data if any of them is nonzero, like the high bytes of a length.
const WORD: usize = 8;

/// A kind of corruption.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr, clap::ValueEnum,
)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Kind {
    Flip,
    Truncate,
    Zero,
    Remove,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Flip, Self::Truncate, Self::Zero, Self::Remove];

    pub(crate) fn name(self) -> &'static str {
        self.into()
    }
}

/// One corruption of one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Damage {
    /// The file's path in the directory, as an encoded name.
    pub(crate) path: String,
    pub(crate) kind: Kind,
    /// The flipped byte, the new length, or the start of the zeroed range.
    pub(crate) offset: u64,
    /// The flipped bit, where 0 is the least significant, or the number of zeroed bytes.
    extent: u64,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, kind, offset, extent } = self;
        match kind {
            Kind::Flip => write!(f, "flip:{offset}.{extent}:{path}"),
            Kind::Truncate => write!(f, "truncate:{offset}:{path}"),
            Kind::Zero => write!(f, "zero:{offset}+{extent}:{path}"),
            Kind::Remove => write!(f, "remove:{path}"),
        }
    }
}

impl FromStr for Damage {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (name, rest) = text.split_once(':')?;
            let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name)?;
            let (place, path) = if kind == Kind::Remove { ("0", rest) } else { rest.split_once(':')? };
            let ((offset, extent), allowed) = match kind {
                Kind::Flip => (place.split_once('.')?, 0..=7),
                Kind::Zero => (place.split_once('+')?, 1..=BLOCK),
                Kind::Truncate | Kind::Remove => ((place, "0"), 0..=0),
            };
            let (offset, extent) =
                (offset.parse().ok()?, extent.parse().ok().filter(|n| allowed.contains(n))?);
            names::is_plain(path).then(|| Self { path: path.to_owned(), kind, offset, extent })
        };
        parse().ok_or(
            "expected flip:OFFSET.BIT:FILE, truncate:LENGTH:FILE, zero:OFFSET+LENGTH:FILE or remove:FILE",
        )
    }
}

impl Damage {
    /// The removal of a file.
    pub(crate) fn removal(path: &str) -> Self {
        Self { path: path.to_owned(), kind: Kind::Remove, offset: 0, extent: 0 }
    }

    /// Whether it lies within a file with these contents.
    pub(crate) fn fits(&self, content: &Content) -> bool {
        self.kind == Kind::Remove || self.offset < content.len
    }

    /// Corrupts the file below `root`. Like a faulty disk, it leaves modes and modification times as they were.
    pub(crate) fn apply(&self, root: &Path) -> io::Result<()> {
        let path = root.join(names::name(&self.path));
        let changed = if self.kind == Kind::Remove { path.parent().unwrap_or(root) } else { &path };
        unnoticed(changed, |len| self.change(&path, len))
    }

    fn change(&self, path: &Path, len: u64) -> io::Result<()> {
        let open = || File::options().read(true).write(true).open(path);
        match self.kind {
            Kind::Flip => {
                let (file, mut byte) = (open()?, [0]);
                file.read_exact_at(&mut byte, self.offset)?;
                file.write_all_at(&[byte[0] ^ (1 << self.extent)], self.offset)?;
            }
            Kind::Truncate => open()?.set_len(self.offset)?,
            Kind::Zero => {
                let len = len.saturating_sub(self.offset).min(self.extent);
                open()?.write_all_at(&vec![0; len as usize], self.offset)?;
            }
            Kind::Remove => fs::remove_file(path)?,
        }
        Ok(())
    }
}

/// Changes every byte of a file outside its holes, and keeps its length. Doing so twice, through a hard link, does not
/// restore it.
pub(crate) fn overwrite(path: &Path) -> io::Result<()> {
    unnoticed(path, |_| {
        let (file, mut block, mut at) = (File::options().read(true).write(true).open(path)?, [0; PAGE], 0);
        loop {
            at = match seek(&file, SeekFrom::Data(at)) {
                Err(Errno::NXIO) => return Ok(()),
                data => data?,
            };
            let len = file.read_at(&mut block, at)?;
            block.iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
            file.write_all_at(&block[..len], at)?;
            at += PAGE as u64;
        }
    })
}

/// Runs `change`, which gets the length of a file or directory, and then restores its mode and modification time.
fn unnoticed(path: &Path, change: impl FnOnce(u64) -> io::Result<()>) -> io::Result<()> {
    let before = fs::metadata(path)?;
    fs::set_permissions(path, Permissions::from_mode(before.permissions().mode() | 0o600))?;
    change(before.len())?;
    File::open(path)?.set_modified(before.modified()?)?;
    fs::set_permissions(path, before.permissions())
}

/// The corruptions of one file, with at most `places` of each kind: at the first and last nonzero byte, and one in each
/// of equal shares of the data between them.
pub(crate) fn plan(path: &str, content: &Content, places: u64, seed: u64) -> BTreeSet<Damage> {
    let random = |purpose: &str, index: u64| {
        let hash = blake3::hash(format!("{seed} {purpose} {index} {path}").as_bytes());
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    };
    let damage = |kind, offset, extent| Damage { path: path.to_owned(), kind, offset, extent };
    let mut all = BTreeSet::from([Damage::removal(path)]);
    all.extend((content.len > 0).then(|| damage(Kind::Truncate, 0, 0)));
    let data = Data::new(content);
    let Some((first, last)) = data.ends() else { return all };
    let shares = places.saturating_sub(2);
    let inner = (0..shares).filter_map(|share| {
        let [from, to] = [share, share + 1].map(|edge| data.words() * edge / shares);
        let (start, _) = data.word(from + random("word", share) % (to - from).max(1))?;
        Some((start + random("byte", share) % WORD as u64).clamp(first, last))
    });
    for (index, offset) in (0..).zip([first, last].into_iter().chain(inner)) {
        let block = offset - offset % BLOCK;
        // A file system loses whole blocks, and an interrupted copy ends anywhere.
        let length = match index {
            0 => 0,
            _ if index % 2 == 0 && block > 0 => block,
            _ => offset,
        };
        let size = if index >= 2 && index % 2 == 0 { SECTOR } else { BLOCK };
        let zeroed = offset - offset % size;
        all.extend([
            damage(Kind::Flip, offset, random("bit", index) % 8),
            damage(Kind::Truncate, length, 0),
            damage(Kind::Zero, zeroed, size.min(content.len - zeroed)),
        ]);
    }
    all
}

/// The nonzero words of a file.
struct Data<'c> {
    /// Each page that has any: its offset, its bytes, and the number of such words up to its end.
    pages: Vec<(u64, &'c [u8], u64)>,
}

impl<'c> Data<'c> {
    fn new(content: &'c Content) -> Self {
        let (mut pages, mut total) = (Vec::new(), 0);
        for (index, page) in content.pages.from(0) {
            let offset = (index * PAGE) as u64;
            let bytes =
                &bytes_of(page.as_ref())[..content.len.saturating_sub(offset).min(PAGE as u64) as usize];
            let count = nonzero_words(bytes).count() as u64;
            total += count;
            pages.extend((count > 0).then_some((offset, bytes, total)));
        }
        Self { pages }
    }

    fn words(&self) -> u64 {
        self.pages.last().map_or(0, |(_, _, total)| *total)
    }

    /// The offset and bytes of the nonzero word with this number.
    fn word(&self, number: u64) -> Option<(u64, &'c [u8])> {
        let page = self.pages.partition_point(|(_, _, total)| *total <= number);
        let before = page.checked_sub(1).map_or(0, |previous| self.pages[previous].2);
        let (offset, bytes, _) = *self.pages.get(page)?;
        nonzero_words(bytes).nth((number - before) as usize).map(|(at, word)| (offset + at, word))
    }

    /// The offsets of the first and the last nonzero byte.
    fn ends(&self) -> Option<(u64, u64)> {
        let ((start, first), (end, last)) = (self.word(0)?, self.word(self.words() - 1)?);
        let is_data = |byte: &u8| *byte != 0;
        Some((start + first.iter().position(is_data)? as u64, end + last.iter().rposition(is_data)? as u64))
    }
}

fn nonzero_words(bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    (0..).step_by(WORD).zip(bytes.chunks(WORD)).filter(|(_, word)| *word != &[0; WORD][..word.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_offsets_avoid_holes_and_preallocated_zeros() {
        let mut content = Content::default();
        let runs = [5000..5100, 1 << 30..(1 << 30) + 100];
        runs.iter().for_each(|run| content.write(run.start, &[7; 100]));
        content.write(8192, &[0; 1 << 16]);
        content.set_len(1 << 40);
        let all = plan("log", &content, 12, 1);
        let offsets = |kind| all.iter().filter(|d| d.kind == kind).map(|d| d.offset).collect::<Vec<_>>();
        let flips = offsets(Kind::Flip);
        assert_eq!((flips[0], flips[flips.len() - 1]), (5000, (1 << 30) + 99));
        for run in runs {
            assert_eq!(
                flips.iter().filter(|at| (run.start..run.end + 8).contains(at)).count(),
                6,
                "{flips:?}"
            );
        }
        assert_eq!(offsets(Kind::Zero), [4096, 4608, 1 << 30, 1 << 30]);
        assert!(offsets(Kind::Truncate).iter().all(|len| *len < (1 << 30) + 100));
        assert_eq!(all, plan("log", &content, 12, 1));
        assert_ne!(all, plan("log", &content, 12, 2));
    }

    #[test]
    fn every_corruption_changes_the_file_and_its_name_parses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a:b");
        for bytes in [&b""[..], b"\0\0", b"x", b"\0\0\0x\0\0\0\0\0y\0", &[9; 5000]] {
            for damage in plan("a:b", &Content::from_bytes(bytes), 6, 1) {
                fs::write(&path, bytes).unwrap();
                damage.apply(dir.path()).unwrap();
                assert_ne!(fs::read(&path).ok().as_deref(), Some(bytes), "{damage}");
                assert_eq!(damage.to_string().parse(), Ok(damage));
            }
        }
        for wrong in
            ["", "flip:1:a", "flip:1.8:a", "zero:a", "zero:0+9999:a", "remove:../a", "remove:/a", "cut:1:a"]
        {
            assert!(wrong.parse::<Damage>().is_err(), "{wrong}");
        }
    }
}
