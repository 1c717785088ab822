//! `verify` and the readers detect every corruption of a snapshot's files.

use seawall_format::mend;
use seawall_format::snapshot::MAX_MANIFEST_BYTES;

use super::*;
use crate::vfs::mem::Content;
use crate::vfs::{Access, File};

/// A small snapshot with stored and compressed chunks: the disk's files, digest and bytes.
fn small() -> (Image, Digest, Vec<u8>) {
    let (vfs, known) = (disk(), Known::default());
    let bytes = [noise(64, 1), text(64), noise(9, 2)].concat();
    let mut builder = builder(&vfs, &known, 10, Some(3));
    builder.write_all(&bytes).unwrap();
    let digest = builder.finish().unwrap().digest;
    (vfs.image(), digest, bytes)
}

/// Checks that both readers and `verify` report the changed file, and that no wrong byte is returned first.
fn refused(image: &Image, digest: Digest, file: &str, changed: &[u8], good: &[u8]) -> SnapshotFault {
    let mut image = image.clone();
    image.files.insert(file.to_owned(), Content::from_bytes(changed));
    let vfs = MemVfs::from_image(image);
    let faults = verify(&vfs.erased(), &WHO, digest);
    assert_eq!(faults.iter().map(SnapshotFault::file).collect::<Vec<_>>(), [file], "{faults:?}");
    let mut given = Vec::new();
    let error = RawSnapshotReader::open(&vfs.erased(), &WHO, digest)
        .map_err(io::Error::from)
        .and_then(|mut reader| reader.read_to_end(&mut given))
        .expect_err("damage must not be read");
    assert_eq!(fault(&error), faults[0]);
    assert!(good.starts_with(&given) && given.len() % 64 == 0, "only intact chunks are returned");
    faults.into_iter().next().unwrap()
}

/// Runs `each` over the files of a fresh small snapshot.
fn each_file(mut each: impl FnMut(&Image, Digest, &str, &[u8], &[u8])) {
    let (image, digest, good) = small();
    assert_eq!(image.files.len(), 4);
    let header = ChunkBytes::LEN as u64;
    assert!(image.files.values().any(|file| file.len < 64 + header && file.len > 9 + header));
    assert_eq!(read(&MemVfs::from_image(image.clone()), digest).unwrap(), good);
    for (file, content) in &image.files {
        each(&image, digest, file, &content.to_bytes(), &good);
    }
}

#[test]
fn every_flipped_bit_is_found() {
    let mut flips = 0;
    each_file(|image, digest, file, bytes, good| {
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            refused(image, digest, file, &changed, good);
            flips += 1;
        }
    });
    assert!(flips > 4000, "{flips}");
}

#[test]
fn every_truncation_and_extension_is_found() {
    each_file(|image, digest, file, bytes, good| {
        for len in 0..bytes.len() {
            let fault = refused(image, digest, file, &bytes[..len], good);
            assert!(
                !matches!(fault, SnapshotFault::Unreadable { .. }),
                "truncation is not an I/O error: {fault}"
            );
        }
        for extra in 1..40 {
            refused(image, digest, file, &[bytes, &vec![0; extra]].concat(), good);
        }
    });
}

#[test]
fn an_oversized_manifest_is_rejected_by_its_length() {
    let (vfs, _, digest) = published(&noise(64, 1));
    let file = vfs.open(&format!("{DIR}/{digest}.manifest"), Access::ReadWrite).unwrap();
    let fault = |len| {
        file.set_len(len).unwrap();
        verify(&vfs.erased(), &WHO, digest)[0].to_string()
    };
    let [longest, longer] = [0, 1].map(|more| fault(MAX_MANIFEST_BYTES + more).contains("longer than any"));
    assert_eq!((longest, longer), (false, true));
}

#[test]
fn a_missing_file_is_reported() {
    each_file(|image, digest, file, _, _| {
        let mut image = image.clone();
        image.files.remove(file);
        let vfs = MemVfs::from_image(image);
        assert_eq!(verify(&vfs.erased(), &WHO, digest), [SnapshotFault::Missing { file: file.to_owned() }]);
        assert_eq!(read(&vfs, digest).unwrap_err().kind(), io::ErrorKind::NotFound);
    });
}

#[test]
fn verify_reports_all_corrupt_chunks_in_one_pass() {
    let (vfs, _, digest) = published(&noise(256, 1));
    let mut image = vfs.image();
    let chunks: Vec<_> = image.files.keys().filter(|file| file.ends_with("chunk")).cloned().collect();
    chunks.iter().for_each(|file| image.put(file, b"bad"));
    let faults = verify(&MemVfs::from_image(image).erased(), &WHO, digest);
    assert_eq!(faults.iter().map(SnapshotFault::file).collect::<Vec<_>>(), chunks);
}

#[test]
fn hostile_bytes_are_refused() {
    each_file(|image, digest, file, bytes, good| {
        for seed in 0..200 {
            let len = usize::from(noise(1, seed)[0]) * 3;
            refused(image, digest, file, &noise(len, seed + 1000), good);
            // Keep a valid prefix, so that decoding reaches the noise.
            let mut changed = bytes.to_vec();
            let from = usize::try_from(seed).unwrap() % bytes.len();
            changed.truncate(from);
            changed.extend(noise(bytes.len() - from, seed));
            if changed != bytes {
                refused(image, digest, file, &changed, good);
            }
        }
    });
}

#[test]
fn unknown_magic_newer_version_and_corruption_are_distinguished() {
    each_file(|image, digest, file, bytes, good| {
        let name = || file.to_owned();
        let mut magic = bytes.to_vec();
        magic[0] ^= 0xff;
        assert_eq!(refused(image, digest, file, &magic, good), SnapshotFault::NotOurs { file: name() });
        let mut corrupt = bytes.to_vec();
        *corrupt.last_mut().unwrap() ^= 1;
        assert!(matches!(refused(image, digest, file, &corrupt, good), SnapshotFault::Corrupt { .. }));
        if file.ends_with("chunk") {
            let mut newer = bytes.to_vec();
            newer[ChunkBytes::at("version")].copy_from_slice(&2u32.to_le_bytes());
            let expected = SnapshotFault::Unsupported { file: name(), version: 2, supported: 1 };
            assert_eq!(refused(image, digest, file, &newer, good), expected);
        }
    });
}

/// A manifest with a changed header and matching checksums.
fn forged(change: impl FnOnce(&mut [u8])) -> Result<RawSnapshotReader, SnapshotFault> {
    let (vfs, _, digest) = published(&noise(100, 1));
    let mut image = vfs.image();
    let mut bytes = image.read(&format!("{DIR}/{digest}.manifest")).unwrap();
    change(&mut bytes);
    let digest = mend::manifest(&mut bytes);
    image.put(&format!("{DIR}/{digest}.manifest"), &bytes);
    RawSnapshotReader::open(&MemVfs::from_image(image).erased(), &WHO, digest)
}

#[test]
fn a_forged_manifest_is_rejected() {
    forged(|_| {}).expect("unchanged, the forgery is a good manifest");
    for field in ["chunk_count", "chunk_bytes", "total_len", "membership_len"].map(ManifestBytes::at) {
        for fill in [0x00, 0x7f, 0xff] {
            let fault = forged(|bytes| bytes[field.clone()].fill(fill)).unwrap_err();
            assert!(matches!(fault, SnapshotFault::Corrupt { .. }), "{field:?} {fill:x}: {fault}");
        }
    }
    let fault = forged(|bytes| bytes[ManifestBytes::at("version")].fill(0xff)).unwrap_err();
    assert!(matches!(fault, SnapshotFault::Unsupported { version: u32::MAX, .. }), "{fault}");
    for field in ["store", "cluster", "node"].map(ManifestBytes::at) {
        let fault = forged(|bytes| bytes[field.start] ^= 1).unwrap_err();
        assert!(matches!(fault, SnapshotFault::Foreign { .. }), "{field:?}: {fault}");
    }
}

#[test]
fn a_forged_chunk_is_rejected() {
    each_file(|image, digest, file, bytes, good| {
        if !file.ends_with("chunk") {
            return;
        }
        for field in ["codec", "raw_len", "stored_len", "store", "hash"].map(ChunkBytes::at) {
            for fill in [0x00, 0x7f, 0xff] {
                let mut changed = bytes.to_vec();
                changed[field.clone()].fill(fill);
                mend::chunk(&mut changed);
                if changed != bytes {
                    refused(image, digest, file, &changed, good);
                }
            }
        }
    });
}

#[test]
fn swapped_and_foreign_chunks_are_refused() {
    each_file(|image, digest, file, bytes, good| {
        for (other, content) in image.files.iter().filter(|(other, _)| *other != file) {
            let kind = |name: &str| name.ends_with("chunk");
            if kind(file) && kind(other) {
                let fault = refused(image, digest, file, &content.to_bytes(), good);
                assert!(matches!(fault, SnapshotFault::Foreign { .. }), "{fault}");
            }
        }
        if file.ends_with("chunk") {
            let mut foreign = bytes.to_vec();
            foreign[ChunkBytes::at("store")].fill(8);
            mend::chunk(&mut foreign);
            let fault = refused(image, digest, file, &foreign, good);
            assert!(matches!(fault, SnapshotFault::Foreign { .. }), "{fault}");
        }
    });
}
