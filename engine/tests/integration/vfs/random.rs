//! Random calls that compare the simulated disk with the real one, and its durable state with one derived from the
//! recording. A failure prints its seed.

use std::path::Path;

use fastrand::Rng;
use seawall::vfs::mem::{Image, Ino, MemVfs, Op, PAGE, Trace};
use seawall::vfs::os::{OsVfs, PortableVfs};
use seawall::vfs::{Access, File, Vfs};

use super::contents;

const PATHS: [&str; 6] = ["a", "b", "d/a", "d/b", "d", "e/a"];

/// Makes one random call and returns its result as text.
fn random_call<V: Vfs>(vfs: &V, random: &mut Rng) -> String {
    let (path, to) = (PATHS[random.usize(..6)], PATHS[random.usize(..6)]);
    let (offset, bytes) = (random.u64(..3000), vec![random.u8(..4); random.usize(..1500)]);
    let open = || vfs.open(path, Access::ReadWrite);
    let result = match random.u64(..11) {
        0 => vfs.create(path).map(|_| 0),
        1 => vfs.create_dir("d").map(|()| 0),
        // A directory's rename is not in the contract. Windows has its own error for a rename onto one.
        2 if path != "d" && (to != "d" || cfg!(unix)) => vfs.rename(path, to).map(|()| 0),
        3 if path != "d" => vfs.remove(path).map(|()| 0),
        4 => open().and_then(|f| f.set_len(offset)).map(|()| 0),
        5 => open().and_then(|f| f.sync_data()).map(|()| 0),
        6 => open().and_then(|f| f.sync_all()).map(|()| 0),
        7 => vfs.sync_dir(if offset % 2 == 0 { "" } else { "d" }).map(|()| 0),
        _ => open().and_then(|f| f.write_at(&bytes, offset)),
    };
    format!("{:?}", result.map_err(|e| e.kind()))
}

/// Reads the whole tree through the `Vfs` trait.
fn tree<V: Vfs>(vfs: &V, dir: &str, into: &mut Image) {
    for name in vfs.list(dir).unwrap() {
        let path = if dir.is_empty() { name } else { format!("{dir}/{name}") };
        if vfs.list(&path).is_ok() {
            into.dirs.insert(path.clone());
            tree(vfs, &path, into);
        } else {
            into.put(&path, &contents(vfs, &path));
        }
    }
}

#[test]
fn the_simulated_disk_does_what_the_real_one_does() {
    compare_with_simulated(|dir| OsVfs::at(dir));
}

#[test]
fn the_portable_backend_matches_the_simulated_disk() {
    compare_with_simulated(|dir| PortableVfs::at(dir));
}

fn compare_with_simulated<V: Vfs>(at: fn(&Path) -> V) {
    for seed in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        let (real, simulated) = (at(dir.path()), MemVfs::new());
        if seed % 2 == 0 {
            simulated.track();
        }
        let (mut left, mut right) = (Rng::with_seed(seed), Rng::with_seed(seed));
        for step in 0..150 {
            let (real, simulated) = (random_call(&real, &mut left), random_call(&simulated, &mut right));
            assert_eq!(real, simulated, "seed {seed}, step {step}");
        }
        let mut image = Image::default();
        tree(&real, "", &mut image);
        assert_eq!(simulated.image(), image, "seed {seed}");
    }
}

/// A simple reference model that derives one file's durable contents from the recording.
fn durable_bytes(trace: &Trace, ino: Ino) -> Vec<u8> {
    let start = trace.inos.iter().find(|(_, i)| **i == ino);
    let mut live = start.map(|(path, _)| trace.initial.read(path).unwrap()).unwrap_or_default();
    let mut durable = live.clone();
    for step in &trace.steps {
        match &step.op {
            Op::Write { ino: i, offset, data } if *i == ino => {
                let at = usize::try_from(*offset).unwrap();
                live.resize(live.len().max(at + data.len()), 0);
                live[at..at + data.len()].copy_from_slice(data);
            }
            Op::SetLen { ino: i, len } if *i == ino => live.resize(usize::try_from(*len).unwrap(), 0),
            Op::SyncAll { ino: i } if *i == ino => durable.clone_from(&live),
            Op::SyncData { ino: i } if *i == ino => {
                let whole = live.len().next_multiple_of(PAGE).min(durable.len().max(live.len()));
                durable.resize(durable.len().max(live.len()), 0);
                durable[..whole].fill(0);
                durable[..live.len()].copy_from_slice(&live);
            }
            _ => {}
        }
    }
    durable
}

#[test]
fn the_durable_state_matches_a_replay_of_the_recording() {
    for seed in 100..400 {
        let vfs = MemVfs::new();
        let mut random = Rng::with_seed(seed);
        for _ in 0..20 {
            random_call(&vfs, &mut random);
        }
        vfs.record();
        for step in 0..60 {
            random_call(&vfs, &mut random);
            if step % 20 != 19 {
                continue;
            }
            // Sync the directories, so that every file appears in the durable image with its synced contents.
            let now = vfs.image();
            vfs.sync_dir("").unwrap();
            now.dirs.iter().for_each(|dir| vfs.sync_dir(dir).unwrap());
            let durable = vfs.durable_image();
            assert!(durable.files.keys().eq(now.files.keys()), "seed {seed}, step {step}");
            assert_eq!(durable.dirs, now.dirs);
            let trace = vfs.take_trace();
            vfs.record();
            let inos = vfs.take_trace().inos;
            for (path, content) in &durable.files {
                let want = durable_bytes(&trace, inos[path]);
                assert!(content.to_bytes() == want, "seed {seed}, step {step}, {path}");
            }
            vfs.record();
        }
    }
}
