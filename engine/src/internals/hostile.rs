//! Entry points for fuzzers, which pass arbitrary bytes to the decoders and to a full open.
//!
//! No input may cause a panic. If an open succeeds, assertions check that the store is consistent and
//! writable.

use seawall_format::frame::{self, Place, Probe};
use seawall_format::mend;
use seawall_format::types::{Entry, Epoch, GroupId, LogId, SegmentId};

use crate::handles::{Engine, Store};
use crate::types::error::Error;
use crate::types::options::{Driver, Options};
use crate::vfs::mem::{Content, Image, MemVfs};
use crate::vfs::os::is_plain;

/// The segment that fuzzed frames belong to.
const PLACE: Place = Place { store: [7; 16], segment: SegmentId(3), epoch: Epoch(2), unit: 512 };

/// Decodes bytes as a frame, then again with corrected checksums to reach the code behind them.
pub fn decode_frame(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    bytes.resize(bytes.len().next_multiple_of(512).max(512), 0);
    for fix_checksums in [false, true] {
        if fix_checksums {
            mend::lone_frame(&mut bytes, 512, &PLACE);
        }
        if let Probe::Frame(header) = frame::probe(&bytes, &PLACE, 512) {
            drop(frame::open(&bytes, &header, PLACE.salt()));
        }
    }
    drop(seawall_format::record::take_items(&bytes, false));
    drop(seawall_format::record::take_items(&bytes, true));
    drop(seawall_format::control::decode(&bytes));
}

/// Opens a store whose only segment holds these bytes.
pub fn scan_segment(bytes: &[u8]) {
    let store = seawall_format::types::Identity { cluster: 1, node: 1, store: [7; 16] };
    let shape = seawall_format::types::Shape { identity: store, unit: 512, size: 16 << 10, halvings: 0 };
    let identity = crate::metadata::identity::encode(&shape, 0);
    open_directory(&[(crate::metadata::identity::NAME, &identity), ("0000000000000001.seg", bytes)]);
}

/// Opens a directory with these files read-only, then opens it for writing and uses it. Invalid names are
/// skipped.
///
/// # Panics
/// If the opened store is inconsistent, or cannot be reopened after a close.
pub fn open_directory(files: &[(&str, &[u8])]) {
    let mut image = Image::default();
    image.dirs.insert(crate::snapshot::DIR.into());
    for (name, bytes) in files.iter().filter(|(name, _)| !name.is_empty() && is_plain(name)) {
        image.files.insert((*name).into(), Content::from_bytes(bytes));
    }
    let vfs = MemVfs::from_image(image);
    if let Ok((store, _)) = Store::open_read_only_in(vfs.copy()) {
        drop(store.records().map(|r| r.count()));
        drop(store.verify());
    }
    let options = Options { driver: Driver::Caller, ..Options::default() };
    if let Ok((engine, _)) = Engine::open_in(vfs.clone(), options.clone()) {
        let lost = engine.lost();
        engine.groups().into_iter().for_each(|group| go_on(&engine, group));
        let reads_found_corruption = engine.lost() != lost;
        let closed = engine.close();
        match Engine::open_in(vfs, options) {
            // The first open may have used the last epoch.
            Ok(_) | Err(Error::NumbersSpent { .. }) => {}
            // The open now examines that segment. If its entry table and a frame are both corrupt, it reports the loss.
            Err(Error::Corrupt { .. }) if reads_found_corruption => {}
            Err(e) => panic!("cannot reopen after close ({closed:?}): {e}"),
        }
    }
}

fn go_on(engine: &Engine<MemVfs>, id: GroupId) {
    let group = engine.group(id).expect("it is listed");
    let (first, last) = (group.first, group.last.index);
    assert!(group.purged.index.max(group.commit) <= last, "{group:?}");
    match engine.read(id, first..last.next(), 1 << 20) {
        Ok(entries) => {
            let found = entries.iter().map(|entry| entry.id.index.0);
            assert!(found.eq((first.0..=last.0).take(entries.len())), "{group:?}");
        }
        Err(Error::Damaged { .. }) => {}
        Err(e) => panic!("{group:?}: {e}"),
    }
    let entry = Entry { id: LogId { index: last.next(), ..group.last }, ..Entry::command(0, 0, *b"next") };
    match engine.append(id, &[entry]) {
        Ok(()) => engine.commit(id, last.next()).expect("it is the last"),
        Err(Error::Blocked { .. } | Error::OutOfRange { .. } | Error::StateFull { .. }) => {}
        Err(e) => panic!("{group:?}: {e}"),
    }
}
