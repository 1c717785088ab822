//! A restore point and its list of files, which replace those of a golden archive.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use seawall::Digest;
use seawall::backup::Purpose;
use seawall::vfs::mem::MemVfs;
use seawall_archive::object_store::ObjectStoreExt;
use seawall_archive::object_store::memory::InMemory;
use seawall_archive::{Archive, Retention};
use serde_json::{Value, json};

use super::{block_on, golden, join, split};

const POINT: &str = "points/0000000001";
/// In the text of a point, this stands for the length and the hash of the list.
const LIST: &str = "\"LIST\"";

static OBJECTS: LazyLock<BTreeMap<String, Vec<u8>>> =
    LazyLock::new(|| golden("tools/releases/golden/7ededbd/archive/0/archive").into_iter().collect());

/// Lists, verifies, restores and prunes the archive.
pub fn run(input: &[u8]) -> bool {
    let [point, list] = split(input);
    let hash = Digest::of(list).to_string();
    let point = String::from_utf8_lossy(point)
        .replace(LIST, &json!({ "bytes": list.len(), "hashes": [hash] }).to_string());
    let point = format!("{}\n{point}", Digest::of(point.as_bytes()));
    let forged = [(POINT.to_owned(), point.into_bytes()), (format!("blocks/{hash}"), list.to_vec())];
    let storage = InMemory::new();
    block_on(async {
        for (name, bytes) in OBJECTS.clone().into_iter().chain(forged) {
            storage.put(&name.into(), bytes.into()).await.expect("it is in memory");
        }
    });
    let archive = Archive::new(Arc::new(storage)).expect("it is in memory");
    drop((archive.list(), archive.verify()));
    let restores = || archive.restore_in(None, &MemVfs::new(), Purpose::Original).is_ok();
    let restored = restores();
    drop(archive.prune(&Retention::keep_last(1)));
    assert!(!restored || restores(), "a prune destroyed the newest point");
    restored
}

/// The golden point as it is, and with the fields of the incremental format.
pub fn seeds() -> Vec<Vec<u8>> {
    let text = String::from_utf8_lossy(&OBJECTS[POINT]);
    let mut point: Value = serde_json::from_str(text.lines().last().expect("a point")).expect("a point");
    let list = &OBJECTS[&format!("blocks/{}", point["list"]["hashes"][0].as_str().expect("a hash"))];
    point["list"] = serde_json::from_str(LIST).expect("a string");
    let plain = format!("1\n{point}\n");
    (point["incremental"], point["first"], point["generation"], point["repeats"]) =
        (json!(true), json!(1), json!(1), Value::Null);
    [plain, format!("1.1\n{point}\n")].map(|point| join([point.as_bytes(), list])).into()
}
