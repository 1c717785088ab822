//! Each injected bug has its documented effect, and the same scenario passes without the bug.

use super::*;
use crate::failpoints::Bug;
use crate::snapshot::collect::{load, sweep};
use crate::vfs::Access;
use crate::vfs::mem::{CallKind, Fault, MemFile, SyncFailure};

/// A bug number that no bug has.
const NONE: usize = usize::MAX;

/// A simulated disk that enables the injected bug number `BUG`.
#[derive(Clone)]
struct Buggy<const BUG: usize>(MemVfs);

impl<const BUG: usize> Vfs for Buggy<BUG> {
    type File = MemFile;

    const PIECE: usize = MemVfs::PIECE;
    const OPEN_FILES: usize = MemVfs::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.0.create_root()
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.0.create_dir(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn create(&self, path: &str) -> io::Result<MemFile> {
        self.0.create(path)
    }
    fn open(&self, path: &str, access: Access) -> io::Result<MemFile> {
        self.0.open(path, access)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
    fn available_space(&self) -> io::Result<u64> {
        self.0.available_space()
    }
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.0.entropy()
    }
    fn planted(bug: Bug) -> bool {
        bug as usize == BUG
    }
}

/// Whether a snapshot survives a power loss if an earlier process left its chunks only in the page cache.
fn survives_left_overs<const BUG: usize>() -> bool {
    let vfs = disk();
    vfs.set_faults(Some(Arc::new(|call| {
        (call.kind == CallKind::SyncData).then_some(Fault::FailSync(SyncFailure::Late))
    })));
    let mut dying = builder(&vfs, &Known::default(), 1, None);
    dying.write_all(&noise(200, 1)).unwrap();
    std::mem::forget(dying);
    vfs.set_faults(None);

    let buggy = Buggy::<BUG>(vfs.clone());
    let mut table = load(&buggy, &WHO, &[]);
    sweep(&buggy, &mut table, |_, _| Ok(())).unwrap();
    let digest = publish(&buggy, &Arc::new(Mutex::new(table)), 1, &noise(200, 1));
    read(&power_loss(&vfs), digest).is_ok_and(|bytes| bytes == noise(200, 1))
}

#[test]
fn reusing_an_unsynced_leftover_chunk_loses_data() {
    assert!(survives_left_overs::<NONE>());
    assert!(!survives_left_overs::<{ Bug::StaleChunkReused as usize }>());
}

/// Reads a snapshot of two chunks after applying `change` to the first chunk's file.
fn given<const BUG: usize>(level: Option<i32>, change: impl Fn(&mut Vec<u8>)) -> io::Result<Vec<u8>> {
    let (vfs, known) = (disk(), Known::default());
    let mut builder = builder(&vfs, &known, 1, level);
    builder.write_all(&text(128)).unwrap();
    let digest = builder.finish().unwrap().digest;
    let mut image = vfs.image();
    let file = format!("{DIR}/{}.chunk", Digest::of(&text(64)));
    let mut bytes = image.read(&file).unwrap();
    change(&mut bytes);
    image.put(&file, &bytes);
    read(&Buggy::<BUG>(MemVfs::from_image(image)), digest)
}

/// Whether wrong bytes are returned without an error.
fn silent<const BUG: usize>(level: Option<i32>, change: impl Fn(&mut Vec<u8>)) -> bool {
    given::<BUG>(level, change).is_ok_and(|bytes| bytes != text(128))
}

#[test]
fn skipping_the_chunk_hash_causes_silent_corruption() {
    let flip = |bytes: &mut Vec<u8>| *bytes.last_mut().unwrap() ^= 1;
    assert!(!silent::<NONE>(None, flip));
    assert!(silent::<{ Bug::ChunkHashUnchecked as usize }>(None, flip));
}

#[test]
fn accepting_a_truncated_chunk_causes_silent_corruption() {
    let cut = |bytes: &mut Vec<u8>| bytes.truncate(bytes.len() - 5);
    for level in [None, Some(3)] {
        assert!(!silent::<NONE>(level, cut));
        assert!(silent::<{ Bug::ShortChunkAccepted as usize }>(level, cut));
    }
}

#[test]
fn accepting_a_foreign_chunk_causes_silent_corruption() {
    let (other, known) = (disk(), Known::default());
    let foreign = SnapshotSpec { identity: Identity { store: [8; 16], ..WHO }, ..spec(1) };
    let mut builder = SnapshotBuilder::new(other.clone(), foreign, None, CHUNK, known).unwrap();
    builder.write_all(&noise(40, 7)).unwrap();
    let _sealed = builder.finish().unwrap();
    let image = other.image();
    let file = files(&image).into_iter().find(|name| name.ends_with("chunk")).unwrap();
    let swap = |bytes: &mut Vec<u8>| *bytes = image.read(file).unwrap();
    assert!(!silent::<NONE>(None, swap));
    assert!(silent::<{ Bug::ForeignChunkAccepted as usize }>(None, swap));
}
