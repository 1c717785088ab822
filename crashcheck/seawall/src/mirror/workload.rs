//! The workload of the mirror tests, its expected states, and helpers to inspect or replace one member.

use std::io::Write;
use std::ops::Range;
use std::sync::LazyLock;

use seawall::vfs::mem::{Image, MemVfs};
use seawall::vfs::{Mirrored, Vfs};
use seawall::{
    CreateOptions, Engine, Entry, GroupId, Index, LogId, Mirror, MirrorMode, Options, RecoveryReport, Side,
    Store, Vote,
};

use super::member_dir::{MemberDir, at};
use crate::inject::FaultyVfs;
use crate::observe::observe;
use crate::options::{self, create_options, open_options};
use crate::oracle::State;
use crate::violation::{Judged, ensure, holds, must, silent};

pub(super) type Pair = Engine<Mirrored<FaultyVfs<MemberDir>>>;

const GROUP: GroupId = GroupId(1);
/// Enough operations to fill several segments, recycle some, and replace a snapshot.
pub(super) const OPERATIONS: usize = 24;

/// The state before each operation, and after the last.
pub(super) static STATES: LazyLock<Vec<State>> = LazyLock::new(|| {
    let disk = MemVfs::new();
    Engine::create_in(&FaultyVfs(disk.clone()), &create_options(512)).expect("an empty disk");
    let (engine, _) = options::open(&disk).expect("a new store");
    let after = (0..OPERATIONS).map(|n| {
        operate(&engine, n).expect("nothing fails");
        observe(&engine).expect("nothing is damaged")
    });
    std::iter::once(State::default()).chain(after).collect()
});

fn operate<V: Vfs>(engine: &Engine<V>, n: usize) -> seawall::Result<()> {
    if n == 0 {
        return engine.create_group(GROUP);
    }
    let (group, salt) = (engine.group(GROUP)?, u8::try_from(n).expect("a small number"));
    let last = group.last.index;
    match n {
        1 | 13 => engine.save_vote(GROUP, Vote::new(n as u64, 0, [salt])),
        5 => engine.truncate_suffix(GROUP, last),
        9 | 15 => {
            let mut writer = engine.snapshot_writer(GROUP, LogId::new(last.0, 1), b"members")?;
            writer.write_all(&[salt; 300]).expect("one mirror member accepts the write");
            writer.publish().map(drop)
        }
        16 => engine.compact_prefix(GROUP, Index(last.0 - 1)),
        _ => engine
            .append(GROUP, &[Entry::command(last.0 + 1, 1, vec![salt; if n % 4 == 2 { 40 } else { 1_900 }])]),
    }
}

pub(super) fn run(engine: &Pair, mut operations: Range<usize>) -> Judged {
    operations.try_for_each(|n| must(&format!("operation {n}"), operate(engine, n)))
}

/// Creates a store, with an empty directory for its second member.
pub(super) fn created(options: &CreateOptions) -> MemVfs {
    let first = MemVfs::new();
    Engine::create_in(&FaultyVfs(first.clone()), options).expect("an empty disk");
    joined([&first.image(), &Image::default()])
}

pub(super) fn open(
    disk: &MemVfs,
    mode: MirrorMode,
    go_on_with: Option<Side>,
) -> seawall::Result<(Pair, RecoveryReport)> {
    let (disk, mirror) = (disk.clone(), Some(Mirror { go_on_with, ..Mirror::new("second", mode) }));
    Engine::open_mirrored_in(
        move |side| FaultyVfs(MemberDir(disk.clone(), side)),
        Options { mirror, ..open_options() },
    )
}

/// Opens a store that must recover without an alarm.
pub(super) fn open_calmly(disk: &MemVfs, mode: MirrorMode) -> Judged<Pair> {
    let (engine, report) = must("open", open(disk, mode, None))?;
    must("open", if report.is_alarm() { Err(report) } else { Ok(engine) })
}

pub(super) fn side_out(engine: &Pair) -> Option<Side> {
    engine.status().mirror?.out.map(|out| out.side)
}

/// Extracts one member as a separate disk image.
pub(super) fn side_of(image: &Image, side: Side) -> Image {
    let prefix = at(side, "") + "/";
    let inner = |path: &String| path.strip_prefix(&prefix).map(str::to_owned);
    let files = image.files.iter().filter_map(|(path, content)| Some((inner(path)?, content.clone())));
    Image { dirs: image.dirs.iter().filter_map(inner).collect(), files: files.collect(), ..Image::default() }
}

pub(super) fn joined(sides: [&Image; 2]) -> MemVfs {
    let mut image = Image::default();
    for side in Side::BOTH {
        image.dirs.extend(sides[side].dirs.iter().map(|dir| at(side, dir)).chain([at(side, "")]));
        image.files.extend(sides[side].files.iter().map(|(path, content)| (at(side, path), content.clone())));
    }
    MemVfs::from_image(image)
}

/// Returns a disk on which one member is replaced by another image.
pub(super) fn replaced(image: &Image, side: Side, by: &Image) -> MemVfs {
    let kept = side_of(image, side.other());
    joined(Side::BOTH.map(|place| if place == side { by } else { &kept }))
}

/// Resynchronises and closes, then checks that both members have the same files and each durably holds `state` (P34).
pub(super) fn ends_alike(engine: Pair, disk: &MemVfs, state: &State) -> Judged {
    disk.track();
    must("resync", engine.resync())?;
    must("close", engine.close())?;
    let names = Side::BOTH.map(|side| {
        let files = side_of(&disk.image(), side).files.into_keys();
        files.filter(|path| !path.starts_with("quarantine")).collect::<Vec<_>>()
    });
    let alone = Side::BOTH
        .into_iter()
        .find_map(|side| names[side].iter().find(|name| !names[side.other()].contains(name)));
    ensure(alone.is_none(), "P34", || format!("only one member has {alone:?}"))?;
    for side in Side::BOTH {
        let when = format!("the {side} side by itself");
        let durable = FaultyVfs(MemVfs::from_image(side_of(&disk.durable_image(), side)));
        let (store, _) =
            Store::open_read_only_in(durable).map_err(|e| silent("P34", format!("{when}: {e}")))?;
        holds(&store, std::slice::from_ref(state), "P34", &when)?;
        let mut damage = must(&when, store.verify())?.damage;
        // The small files store everything twice, and the next open repairs them.
        damage.retain(|damage| damage.file.contains('.'));
        ensure(damage.is_empty(), "P34", || format!("{when}: {damage:?}"))?;
    }
    Ok(())
}
