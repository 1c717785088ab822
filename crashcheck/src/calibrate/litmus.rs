//! The litmus tests: operation sequences short enough for the model to enumerate all of their crash states.

/// One operation. Paths are relative, the root is `""`; bytes are runs of one letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// A new, empty file.
    Create(&'static str),
    /// Bytes written: path, offset, letter, length.
    Write(&'static str, u64, u8, usize),
    /// The same, through a descriptor opened with `O_DSYNC`.
    WriteDsync(&'static str, u64, u8, usize),
    /// The same through a shared mapping.
    MapWrite(&'static str, u64, u8, usize),
    /// msync with `MS_SYNC` of this many bytes from the start.
    MapSync(&'static str, u64),
    /// ftruncate.
    SetLen(&'static str, u64),
    /// fallocate of this many bytes from the start.
    Allocate(&'static str, u64),
    /// A hole punched: path, offset, length.
    Punch(&'static str, u64, u64),
    /// rename.
    Rename(&'static str, &'static str),
    /// rename with `RENAME_EXCHANGE`.
    Exchange(&'static str, &'static str),
    /// link: old path, new path.
    Link(&'static str, &'static str),
    /// unlink.
    Remove(&'static str),
    /// mkdir.
    MakeDir(&'static str),
    /// rmdir.
    RemoveDir(&'static str),
    /// fsync.
    Sync(&'static str),
    /// fdatasync.
    SyncData(&'static str),
    /// fsync of a directory.
    SyncDir(&'static str),
}

/// A litmus program.
#[derive(Clone, Copy, Debug)]
pub struct Litmus {
    /// Its name.
    pub name: &'static str,
    /// The operations that create the durable initial tree.
    pub setup: &'static [Act],
    /// What is done.
    pub acts: &'static [Act],
}

use Act::*;

/// A block.
const B: usize = 4096;

/// Shared initial trees.
const NOTHING: &[Act] = &[];
const FILE: &[Act] = &[Create("a"), Write("a", 0, b'A', B)];
const LONG_FILE: &[Act] = &[Create("a"), Write("a", 0, b'A', 2 * B)];
const TWO_FILES: &[Act] = &[Create("a"), Write("a", 0, b'A', B), Create("b"), Write("b", 0, b'B', B)];
const FILE_IN_DIR: &[Act] = &[MakeDir("d"), Create("d/a"), Write("d/a", 0, b'A', B)];

const fn litmus(name: &'static str, setup: &'static [Act], acts: &'static [Act]) -> Litmus {
    Litmus { name, setup, acts }
}

/// All of them.
pub const LITMUS: &[Litmus] = &[
    litmus("rename over, no sync", FILE, &[Create("t"), Write("t", 0, b'B', B), Rename("t", "a")]),
    litmus(
        "rename over, file synced",
        FILE,
        &[Create("t"), Write("t", 0, b'B', B), Sync("t"), Rename("t", "a")],
    ),
    litmus(
        "rename over, file and directory synced",
        FILE,
        &[Create("t"), Write("t", 0, b'B', B), Sync("t"), Rename("t", "a"), SyncDir("")],
    ),
    litmus(
        "rename to a new name",
        NOTHING,
        &[Create("t"), Write("t", 0, b'B', B), Rename("t", "a"), SyncDir("")],
    ),
    litmus(
        "append, then sync of another file",
        TWO_FILES,
        &[Write("a", 4096, b'C', B), Write("b", 4096, b'D', B), Sync("b")],
    ),
    litmus("append of two blocks, then a name", FILE, &[Write("a", 4096, b'B', 2 * B), Create("b")]),
    litmus(
        "two appends, each synced",
        &[Create("a")],
        &[Write("a", 0, b'A', 100), SyncData("a"), Write("a", 100, b'B', 100), SyncData("a")],
    ),
    litmus("overwrite in place", LONG_FILE, &[Write("a", 0, b'B', B), Write("a", 4096, b'C', B)]),
    litmus(
        "overwrite, sync, overwrite",
        LONG_FILE,
        &[Write("a", 0, b'B', B), SyncData("a"), Write("a", 4096, b'C', B)],
    ),
    litmus(
        "create, file synced, directory not",
        NOTHING,
        &[Create("a"), Write("a", 0, b'A', B), Sync("a"), Create("b")],
    ),
    litmus(
        "create, directory synced",
        NOTHING,
        &[Create("a"), Write("a", 0, b'A', B), Sync("a"), SyncDir(""), Create("b")],
    ),
    litmus("unlink, then create another", FILE, &[Remove("a"), Create("b"), Write("b", 0, b'B', B)]),
    litmus(
        "unlink, then create again",
        FILE,
        &[Remove("a"), Create("a"), Write("a", 0, b'B', B), Sync("a"), SyncDir("")],
    ),
    litmus("rewrite with O_TRUNC", LONG_FILE, &[SetLen("a", 0), Write("a", 0, b'B', B), Sync("a")]),
    litmus(
        "fallocate, then O_DSYNC",
        NOTHING,
        &[
            Create("a"),
            SyncDir(""),
            Allocate("a", 8192),
            WriteDsync("a", 0, b'A', B),
            WriteDsync("a", 4096, b'B', B),
        ],
    ),
    litmus(
        "grow, then overwrite the header",
        FILE,
        &[Write("a", 4096, b'B', B), Write("a", 0, b'C', B), SyncData("a")],
    ),
    litmus(
        "append, then a longer length",
        FILE,
        &[Write("a", 4096, b'B', B), SetLen("a", 12288), Create("b")],
    ),
    litmus(
        "a longer length, then a write into it",
        FILE,
        &[SetLen("a", 12288), Write("a", 8192, b'B', B), Create("b")],
    ),
    litmus("link", FILE, &[Link("a", "b"), Write("a", 0, b'B', B), Remove("a"), SyncDir("")]),
    litmus(
        "rename to another directory",
        &[MakeDir("d"), MakeDir("e"), Create("d/a"), Write("d/a", 0, b'A', B)],
        &[Rename("d/a", "e/a"), Create("d/b"), SyncDir("e"), SyncDir("d")],
    ),
    litmus(
        "punch a hole and fill it",
        &[Create("a"), Write("a", 0, b'A', 3 * B)],
        &[Punch("a", 4096, 4096), Write("a", 4096, b'B', B), SyncData("a")],
    ),
    litmus(
        "mmap and msync",
        LONG_FILE,
        &[
            MapWrite("a", 0, b'B', B),
            MapWrite("a", 4096, b'C', B),
            MapSync("a", 8192),
            MapWrite("a", 0, b'D', B),
        ],
    ),
    litmus(
        "a tree of directories",
        NOTHING,
        &[MakeDir("d"), MakeDir("d/e"), Create("d/e/f"), Write("d/e/f", 0, b'A', B), SyncDir("d/e")],
    ),
    litmus(
        "a directory renamed",
        FILE_IN_DIR,
        &[Create("d/b"), Rename("d", "e"), Create("e/c"), SyncDir("")],
    ),
    litmus(
        "a directory emptied and removed",
        FILE_IN_DIR,
        &[Remove("d/a"), RemoveDir("d"), Create("d"), SyncDir("")],
    ),
    litmus(
        "two files, one sync",
        NOTHING,
        &[Create("a"), Write("a", 0, b'A', B), Create("b"), Write("b", 0, b'B', B), Sync("b")],
    ),
    litmus(
        "rotate",
        TWO_FILES,
        &[Rename("a", "b"), Create("a"), Write("a", 0, b'C', B), Sync("a"), SyncDir("")],
    ),
    litmus("exchange", TWO_FILES, &[Exchange("a", "b"), Write("a", 0, b'C', B), SyncDir("")]),
    litmus("create, then fsync", NOTHING, &[MakeDir("d"), Create("a"), Sync("a")]),
    litmus("link, then fsync", FILE, &[MakeDir("d"), Link("a", "b"), Sync("a")]),
    litmus("rename, then fsync", FILE, &[MakeDir("d"), Rename("a", "b"), Sync("b")]),
    litmus("shrink, then fdatasync", LONG_FILE, &[MakeDir("d"), SetLen("a", 4096), SyncData("a")]),
    litmus("move, old directory synced", FILE_IN_DIR, &[Rename("d/a", "a"), SyncDir("d")]),
    litmus("move, new directory synced", FILE_IN_DIR, &[Rename("d/a", "a"), SyncDir("")]),
    litmus("rename, then fdatasync", FILE, &[Rename("a", "b"), SyncData("b")]),
    litmus("rename, then fsync of another", TWO_FILES, &[Rename("a", "c"), Sync("b")]),
    litmus("exchange, then fsync", TWO_FILES, &[Exchange("a", "b"), Sync("a")]),
    litmus("msync of the first page", LONG_FILE, &[MapWrite("a", 0, b'B', 2 * B), MapSync("a", 4096)]),
];

/// The files that operations write and do not sync: each as a whole, and the last block of each write.
#[must_use]
pub fn written(acts: &[Act]) -> Vec<(&'static str, u64, u64)> {
    let mut files: Vec<(&'static str, u64, u64)> = Vec::new();
    for act in acts {
        if let Sync(path) | SyncData(path) = act {
            files.retain(|file| file.0 != *path);
        }
        let (Write(path, offset, _, len) | MapWrite(path, offset, _, len)) = *act else { continue };
        let last = (offset + len as u64).saturating_sub(1) / 4096 * 4096;
        let ranges = [(path, 0, 0), (path, last, 4096)];
        // Of a file of one block the last block is the file.
        for range in &ranges[..if last == 0 { 1 } else { 2 }] {
            if !files.contains(range) {
                files.push(*range);
            }
        }
    }
    files
}
