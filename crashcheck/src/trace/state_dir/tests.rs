//! A state directory must hold exactly the requested state, whatever it held before and whatever a checker did to it.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use rustix::fs::{FallocateFlags, XattrFlags, fallocate, setxattr};

use super::*;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::metadata::{Stat, Xattrs, read_xattrs};
use crate::trace::shared;
use crashcheck_core::micro::Effect;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::sound;
use crashcheck_core::trace::{Op, Step, Trace};

const PATHS: [&str; 9] = ["a", "b", "d", "d.x", "d/a", "d/e", "d/e/a", "e", "e/a"];
/// How many numbers the files and directories of a trace can have.
const NODES: u32 = 80;

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.usize(..all.len())]
}

/// A random operation, which may be impossible.
fn operation(rng: &mut Rng, files: u32) -> Op {
    let (path, other) = (pick(rng, &PATHS).to_owned(), pick(rng, &PATHS).to_owned());
    let (ino, offset) = (Ino(rng.u32(..=files)), rng.u64(..40_000));
    match rng.u8(..14) {
        0 | 1 => Op::Create { path, ino: Ino(files) },
        2 | 3 => Op::CreateDir { path },
        4 => Op::Link { path, ino },
        5 => Op::Symlink { path, target: other },
        6 => Op::Remove { path },
        7 => Op::Rename { from: path, to: other },
        8 => Op::Exchange { one: path, other },
        9 => Op::SetLen { ino, len: offset },
        10 => {
            [Op::SyncAll { ino }, Op::SyncDir { path }, Op::RemoveDir { path: other }][rng.usize(..3)].clone()
        }
        _ => Op::Write { ino, offset, data: vec![rng.u8(..3); rng.usize(1..5000)].into() },
    }
}

/// A random recording, in which all metadata changes once. `has_xattrs` is whether the file system supports them.
fn recording(rng: &mut Rng, has_xattrs: bool) -> Recording {
    let (mut recording, mut files) = (Recording::default(), 2);
    for (path, ino) in [("a", 0), ("d/a", 0), ("b", 1)] {
        let bytes = [vec![7; 9000], vec![0; 9000], vec![8; 20_000 + 2960 * ino as usize]].concat();
        recording.trace.initial.put(path, &bytes);
        recording.trace.inos.insert(path.to_owned(), Ino(ino));
    }
    while recording.trace.steps.len() < NODES as usize - 2 {
        let op = operation(rng, files);
        let creates = matches!(op, Op::Create { .. });
        recording.trace.steps.push(op.into());
        match sound::check(&recording.trace, 0) {
            Ok(()) => files += u32::from(creates),
            Err(_) => drop(recording.trace.steps.pop()),
        }
    }
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    for node in (0..NODES).flat_map(|number| [Node::File(Ino(number)), Node::Dir(number)]) {
        for cut in [0, rng.usize(1..NODES as usize)] {
            let mode = pick(rng, &[0o700, 0o555, 0o1777, 0o2750]);
            recording.metadata.set_stat(node, cut, Stat { mode, uid, gid, modified: (rng.i64(1..1000), 7) });
            let xattr = (has_xattrs && rng.bool()).then(|| (b"user.a".to_vec(), vec![rng.u8(..)]));
            recording.metadata.set_xattrs(node, cut, xattr.into_iter().collect());
        }
    }
    recording.origin.here = true;
    recording
}

/// What is at a path: its bytes or target, its number of names, and its metadata.
type Seen = (Vec<u8>, u64, Option<(Stat, Xattrs)>);

fn read_tree(at: &Path, path: &str, all: &mut BTreeMap<String, Seen>) {
    let meta = fs::symlink_metadata(at).unwrap();
    let metadata = (!meta.is_symlink()).then(|| (Stat::from(&meta), read_xattrs(at)));
    let seen = if meta.is_dir() {
        for name in fs::read_dir(at).unwrap().map(|entry| entry.unwrap().file_name()) {
            let below = format!("{path}/{}", name.display());
            read_tree(&at.join(name), below.trim_start_matches('/'), all);
        }
        (Vec::new(), 0, metadata)
    } else if meta.is_symlink() {
        (fs::read_link(at).unwrap().into_os_string().into_encoded_bytes(), 0, None)
    } else {
        (fs::read(at).unwrap(), meta.nlink(), metadata)
    };
    all.insert(path.to_owned(), seen);
}

fn expected(recording: &Recording, state: &State<'_>) -> BTreeMap<String, Seen> {
    let (all, cut) = (&recording.metadata, state.cut);
    let metadata = |node| all.stat(node, cut).map(|stat| (stat, all.xattrs(node, cut).to_vec()));
    let seen = |entry: &Entry| match entry {
        Entry::Dir(dir) => (Vec::new(), 0, metadata(Node::Dir(dir.0))),
        Entry::Link(target) => (target.as_bytes().to_vec(), 0, None),
        Entry::File(ino) => {
            let names = state.list.iter().filter(|listed| listed.entry == *entry).count() as u64;
            let bytes = state.body(*ino).map(|body| body.content().to_bytes());
            (bytes.unwrap_or_default(), names, metadata(Node::File(*ino)))
        }
    };
    let entries = state.list.iter().map(|listed| (listed.path.to_string(), seen(&listed.entry)));
    entries.chain([(String::new(), seen(&Entry::Dir(Dir::ROOT)))]).collect()
}

/// Stores a byte through a mapping. The offset may be beyond the end of the file, within its last page.
fn store(map: &memmap2::MmapRaw, at: usize) {
    assert!(at < map.len());
    // SAFETY: the offset is within the mapping, and nothing holds a reference into it.
    #[expect(unsafe_code, reason = "the test needs a store that causes no inotify event")]
    unsafe {
        map.as_mut_ptr().add(at).write_volatile(0xff);
    }
}

/// Changes a file's contents in some way, and restores its modification time. Returns a mapping that stays open.
fn scribble(rng: &mut Rng, path: &Path) -> io::Result<Option<memmap2::MmapRaw>> {
    let file = File::options().read(true).write(true).open(path)?;
    let (before, offset) = (file.metadata()?, rng.u64(..50_000));
    match rng.u8(..5) {
        0 => file.write_all_at(b"checker", offset)?,
        1 => file.set_len(offset)?,
        2 => fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, offset + 1)?,
        _ if before.len() > 0 => {
            let len = usize::try_from(before.len()).unwrap().next_multiple_of(4096);
            let map = memmap2::MmapOptions::new().len(len).map_raw(&file)?;
            store(&map, if rng.bool() { len - 1 } else { rng.usize(..len) });
            return Ok(Some(map));
        }
        _ => {}
    }
    file.set_modified(before.modified()?).map(|()| None)
}

/// Does one thing that a checker might do. Most attempts fail, because the paths are random.
fn disturb(rng: &mut Rng, root: &Path, outside: &Path) -> io::Result<Option<memmap2::MmapRaw>> {
    let [path, other] = [(); 2].map(|()| root.join(pick(rng, &PATHS)));
    if [&path, &other]
        .iter()
        .flat_map(|path| path.ancestors())
        .any(|path| fs::read_link(path).is_ok_and(|to| to == outside))
    {
        return Ok(None);
    }
    let any = if rng.u8(..4) == 0 { root } else { &path };
    match rng.u8(..14) {
        0 => remove(&path)?,
        1 => fs::rename(&path, &other)?,
        2 => fs::create_dir(&path).and_then(|()| fs::write(path.join("a"), "checker"))?,
        3 => remove(&path).and_then(|()| symlink(outside, &path))?,
        4 => fs::set_permissions(any, fs::Permissions::from_mode(pick(rng, &[0, 0o500, 0o4777])))?,
        5 => File::open(any)?.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(5000))?,
        6 => setxattr(any, pick(rng, &["user.a", "user.b"]), b"checker", XattrFlags::empty())?,
        7 => lchown(any, Some(1), Some(1))?,
        8 => fs::hard_link(&path, &other)?,
        // Writes under a name that is gone afterwards.
        9 | 10 => {
            let hidden = root.join("hidden");
            fs::create_dir(&hidden)?;
            let map = fs::hard_link(&path, hidden.join("a")).and_then(|()| scribble(rng, &hidden.join("a")));
            return remove(&hidden).and(map);
        }
        _ => return scribble(rng, &path),
    }
    Ok(None)
}

fn run(seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    let home = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (root, outside) = (home.path().join("state"), home.path().join("outside"));
    [&root, &outside].into_iter().try_for_each(fs::create_dir).unwrap();
    fs::write(outside.join("a"), "not part of any state").unwrap();
    let recording = recording(rng, setxattr(&outside, "user.a", b"", XattrFlags::empty()).is_ok());
    let micro = MicroTrace::new(&recording.trace, Profile::PosixStrict, Unit::Sector);
    // The directory is built as a worker builds it, and compared with a fresh replay of the whole recording.
    let (workers, constant) = shared::open(&shared::share(&recording, false).unwrap().path()).unwrap();
    let workers_micro = MicroTrace::new(&workers.trace, Profile::PosixStrict, Unit::Sector);
    let is_persistent = rng.bool();
    let mut stage = StateDir::new(&root, &workers).unwrap().owned_by(None, is_persistent);
    stage.fill_from(&constant);
    let (mut point, mut kept) = (CrashPoint::new(&workers_micro), Vec::new());
    for round in 0..30 {
        let cut = rng.usize(..=micro.steps.len());
        point.go(cut);
        let loss = point.losing(point.free().into_iter().filter(|_| rng.u8(..16) == 0)).unwrap();
        stage
            .show(&point.state(&loss))
            .unwrap_or_else(|e| panic!("STATE_DIR_SEED={seed}, round {round}: {e}"));
        kept.drain(..).for_each(|map| store(&map, 0));
        let (mut found, wanted) =
            (BTreeMap::new(), expected(&recording, &CrashPoint::at(&micro, cut).state(&loss)));
        read_tree(&root, "", &mut found);
        let wrong: Vec<_> =
            found.keys().chain(wanted.keys()).filter(|path| found.get(*path) != wanted.get(*path)).collect();
        assert!(wrong.is_empty(), "STATE_DIR_SEED={seed}, round {round}: {wrong:?} differ");
        let changes = rng.usize(..6);
        let map = (0..changes).map(|_| disturb(rng, &root, &outside).ok().flatten()).last().flatten();
        kept.extend(map.filter(|_| is_persistent));
    }
    assert!(outside.join("a").exists(), "STATE_DIR_SEED={seed}: a symbolic link was followed");
    remove(&root).unwrap();
}

#[test]
fn a_state_has_no_leftovers_of_earlier_states_or_checkers() {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = setting("STATE_DIR_FIRST_SEED").unwrap_or(0);
    match setting("STATE_DIR_SEED") {
        Some(seed) => run(seed),
        None => (first..first + setting("STATE_DIR_CASES").unwrap_or(40)).for_each(run),
    }
}

#[test]
fn everything_is_rebuilt_when_events_were_lost() {
    let mut recording = Recording::default();
    for (ino, path) in (0..).zip(["busy", "quiet"]) {
        recording.trace.initial.put(path, b"state");
        recording.trace.inos.insert(path.to_owned(), Ino(ino));
    }
    let micro = MicroTrace::new(&recording.trace, Profile::PosixStrict, Unit::Sector);
    let (dir, mut point) = (tempfile::tempdir().unwrap(), CrashPoint::new(&micro));
    let mut stage = StateDir::new(dir.path(), &recording).unwrap();
    stage.show(&point.state(&Loss::default())).unwrap();
    let queue = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    let busy = File::create(dir.path().join("busy")).unwrap();
    (0..queue.trim().parse().unwrap()).for_each(|_: u32| busy.write_all_at(b"x", 0).unwrap());
    fs::write(dir.path().join("quiet"), "checker").unwrap();
    stage.show(&point.state(&Loss::default())).unwrap();
    assert_eq!(fs::read(dir.path().join("quiet")).unwrap(), b"state");
}

#[test]
fn a_shorter_file_keeps_no_data_of_the_previous_state() {
    let write = |offset, byte| Op::Write { ino: Ino(0), offset, data: Arc::from([byte; 8]) };
    let ops = [Op::Create { path: "f".to_owned(), ino: Ino(0) }, write(0, 1), write(8, 2)];
    let trace = Trace { steps: ops.map(Step::from).to_vec(), ..Trace::default() };
    let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
    let data = micro.ops(1).find(|op| matches!(micro.op(*op).effect, Effect::Data { .. }));
    let dir = tempfile::tempdir().unwrap();
    let recording = Recording::default();
    let mut stage = StateDir::new(dir.path(), &recording).unwrap();
    let mut check = |cut: usize, lost: Vec<u32>, bytes: &[u8]| {
        stage.show(&CrashPoint::at(&micro, cut).state(&Loss { cut, lost, torn: None })).unwrap();
        assert_eq!(fs::read(dir.path().join("f")).unwrap(), bytes);
    };
    check(3, Vec::new(), &[[1; 8], [2; 8]].concat());
    check(2, data.into_iter().collect(), &[0; 8]);
    check(3, Vec::new(), &[[1; 8], [2; 8]].concat());
}

#[test]
fn workers_share_the_blocks_that_no_step_changes() {
    let mut recording = Recording::default();
    recording.trace.initial.put("f", &[1; 5 * 4096]);
    recording.trace.inos.insert("f".to_owned(), Ino(0));
    let write = Op::Write { ino: Ino(0), offset: 5000, data: Arc::from([2]) };
    recording.trace.steps = [write, Op::SetLen { ino: Ino(0), len: 17_000 }].map(Step::from).to_vec();
    let (workers, constant) = shared::open(&shared::share(&recording, false).unwrap().path()).unwrap();
    let runs: Vec<_> = constant.of(Ino(0)).map(|(at, bytes)| (at, bytes.len())).collect();
    assert_eq!(runs, [(0, 4096), (8192, 8192)]);
    assert_eq!(workers.trace.initial.files["f"].pages.from(0).count(), 16);
}
