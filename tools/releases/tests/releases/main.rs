//! Today's build on the files that the released commits wrote.

mod golden;
mod unknown_formats;
mod upgrade;

use std::path::{Path, PathBuf};

use seawall::vfs::mem::{Image, MemVfs};
use seawall_releases::case;

const PACKED: &str = ".tar.gz";

fn golden_dir(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(path)
}

/// A writable copy of a golden directory, or the contents of a packed one.
fn copy_of(path: &str) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    if path.ends_with(PACKED) {
        let packed = std::fs::File::open(golden_dir(path)).unwrap();
        tar::Archive::new(flate2::read::GzDecoder::new(packed)).unpack(copy.path()).unwrap();
        return copy;
    }
    case::save(copy.path(), &case::load(&golden_dir(path)).unwrap()).unwrap();
    // Git does not keep empty directories.
    for identity in case::load(copy.path()).unwrap().keys().filter_map(|path| path.strip_suffix("IDENTITY")) {
        std::fs::create_dir_all(copy.path().join(identity).join("snapshots")).unwrap();
    }
    copy
}

/// The store of a golden case.
fn image_of(path: &str) -> Image {
    let mut image = Image::default();
    image.dirs.insert("snapshots".into());
    for (name, bytes) in case::load(&golden_dir(path).join("store")).unwrap() {
        image.put(&name, &bytes);
    }
    image
}

/// A disk with one file of the image changed.
fn changed(image: &Image, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> MemVfs {
    let (mut image, mut bytes) = (image.clone(), image.read(name).unwrap());
    change(&mut bytes);
    image.put(name, &bytes);
    MemVfs::from_image(image)
}
