//! A file of an unknown format is refused and left alone, and is never reported as corrupt. A flipped bit always is.

use std::io::Read;

use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Engine, Error, SnapshotFault, SnapshotOwner, Store};
use seawall_format::checksum::{seal, seed};
use seawall_format::frame::Place;
use seawall_format::identity::{NAME, SECOND_COPY};
use seawall_format::layout::Field;
use seawall_format::mend;
use seawall_format::segment::{Header, HeaderBytes, TrailerBytes};
use seawall_format::snapshot::{ChunkBytes, FileName, ManifestBytes};
use seawall_releases::workload::options;

use crate::{changed, image_of};

fn golden() -> Image {
    image_of("7ededbd/closed/0")
}

fn last_file(image: &Image, extension: &str) -> String {
    image.files.keys().rfind(|name| name.ends_with(extension)).unwrap().clone()
}

fn place(segment: &[u8]) -> Place {
    Header::take(&mut &segment[HeaderBytes::at("length").end..]).unwrap().place()
}

#[track_caller]
fn assert_refused(vfs: &MemVfs, name: &str, version: u32) {
    let before = vfs.image();
    for opened in
        [Store::open_read_only_in(vfs.clone()).map(drop), Engine::open_in(vfs.clone(), options()).map(drop)]
    {
        let is_unknown = matches!(&opened, Err(Error::UnsupportedVersion { file, found, .. }) if file == name && *found == version);
        assert!(is_unknown, "{opened:?}");
    }
    assert!(vfs.image() == before, "a refused store was changed");
}

fn with_both_copies(at: usize, value: u8, reseal: bool) -> MemVfs {
    changed(&golden(), NAME, |bytes| {
        (bytes[at], bytes[SECOND_COPY + at]) = (value, value);
        if reseal {
            mend::identity(bytes);
        }
    })
}

#[test]
fn an_identity_with_another_magic_or_version() {
    // Byte 7 ends the magic, and byte 8 begins the version. A later format may keep its checksum elsewhere.
    for (at, value, reseal) in
        [(7, 2, true), (7, 3, true), (7, 2, false), (8, 0, true), (8, 3, true), (8, 2, false)]
    {
        assert_refused(&with_both_copies(at, value, reseal), NAME, value.into());
    }
}

#[test]
fn the_same_flipped_bit_in_both_copies_of_the_identity_is_corruption() {
    let original = golden().read(NAME).unwrap();
    for (at, bit) in (0..12).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let opened = Store::open_read_only_in(with_both_copies(at, original[at] ^ 1 << bit, false)).map(drop);
        assert!(matches!(opened, Err(Error::Damaged { .. })), "byte {at}, bit {bit}: {opened:?}");
    }
}

#[test]
fn a_segment_with_another_version_in_its_header_or_trailer() {
    let (image, name) = (golden(), last_file(&golden(), ".seg"));
    for version in [0, 3] {
        let header = changed(&image, &name, |bytes| {
            mend::put::<HeaderBytes>(bytes, "version", &version);
            seal(&mut bytes[..HeaderBytes::LEN], 0);
        });
        assert_refused(&header, &name, version);
        let trailer = changed(&image, &name, |bytes| {
            let salt = place(bytes).salt();
            let raw = bytes.last_chunk_mut::<{ TrailerBytes::LEN }>().unwrap();
            mend::put::<TrailerBytes>(raw, "version", &version);
            seal(raw, seed(salt));
        });
        assert_refused(&trailer, &name, version);
    }
}

#[test]
fn a_snapshot_with_a_manifest_of_another_version() {
    // The pointer names the manifest by its hash, so the state in the footer must name the new one.
    let mut image = golden();
    let (store, _) = Store::open_read_only_in(MemVfs::from_image(image.clone())).unwrap();
    let pointers = store.groups().into_iter().filter_map(|id| store.group(id).unwrap().snapshot);
    let old = pointers.into_iter().find(|pointer| pointer.owner == SnapshotOwner::Owned).unwrap().digest;
    let mut manifest = image.read(&FileName::Manifest(old).path()).unwrap();
    mend::put::<ManifestBytes>(&mut manifest, "version", &2u32);
    let new = mend::manifest(&mut manifest);
    image.put(&FileName::Manifest(new).path(), &manifest);
    let vfs = changed(&image, &last_file(&image, ".seg"), |bytes| {
        let at = bytes.windows(32).rposition(|window| window == old.0).unwrap();
        bytes[at..at + 32].copy_from_slice(&new.0);
        let place = place(bytes);
        mend::whole(bytes, &place);
    });
    assert_refused(&vfs, &FileName::Manifest(new).path(), 2);
}

#[test]
fn a_chunk_of_another_version_is_not_corrupt_unless_its_checksum_fails() {
    for (version, reseal, is_corrupt) in
        [(3u32, true, false), (0, true, false), (2, false, false), (3, false, true)]
    {
        let vfs = changed(&golden(), &last_file(&golden(), ".chunk"), |bytes| {
            mend::put::<ChunkBytes>(bytes, "version", &version);
            if reseal {
                mend::chunk(bytes);
            }
        });
        let verified = Store::open_read_only_in(vfs.clone()).unwrap().0.verify();
        let (engine, _) = Engine::open_in(vfs, options()).unwrap();
        let readers = engine.groups().into_iter().filter_map(|id| engine.snapshot_reader(id).ok());
        let error =
            readers.into_iter().find_map(|mut reader| reader.read_to_end(&mut Vec::new()).err()).unwrap();
        let is_unsupported = matches!(error.downcast(), Ok(SnapshotFault::Unsupported { .. }));
        engine.scrub(u64::MAX).ok();
        assert_eq!(
            (is_unsupported, engine.lost().is_empty()),
            (!is_corrupt, !is_corrupt),
            "version {version}"
        );
        match verified {
            Ok(report) => assert!(is_corrupt && report.damage.len() == 1, "version {version}: {report:?}"),
            Err(error) => {
                assert!(!is_corrupt && matches!(error, Error::UnsupportedVersion { .. }), "{error}")
            }
        }
    }
}
