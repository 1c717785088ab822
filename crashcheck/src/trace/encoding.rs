//! The serialized form of a trace inside a recording. Files are stored without their holes.

use std::collections::{BTreeMap, BTreeSet};

use crashcheck_core::image::{Content, Image, PAGE, bytes_of};
use crashcheck_core::trace::{Ino, Step, Trace};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A trace's parts, as stored.
#[derive(Serialize, Deserialize)]
struct StoredTrace<B> {
    dirs: BTreeSet<String>,
    names: BTreeMap<String, Ino>,
    files: BTreeMap<Ino, StoredContents<B>>,
    links: BTreeMap<String, String>,
    steps: Vec<Step>,
}

/// The initial contents of a file, as stored. `B` holds bytes, which are borrowed while reading.
#[derive(Serialize, Deserialize)]
struct StoredContents<B> {
    len: u64,
    /// The offset and bytes of each run of pages between holes.
    runs: Vec<(u64, B)>,
}

impl From<&Content> for StoredContents<Vec<u8>> {
    fn from(content: &Content) -> Self {
        let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
        for (index, page) in content.pages.from(0) {
            let at = (index * PAGE) as u64;
            match runs.last_mut() {
                Some((from, run)) if *from + run.len() as u64 == at => {
                    run.extend_from_slice(bytes_of(page.as_ref()))
                }
                _ => runs.push((at, bytes_of(page.as_ref()).to_vec())),
            }
        }
        Self { len: content.len, runs }
    }
}

impl From<StoredContents<&[u8]>> for Content {
    fn from(held: StoredContents<&[u8]>) -> Self {
        let mut content = Self::default();
        held.runs.iter().for_each(|(at, run)| content.write(*at, run));
        // The last page may go beyond the end.
        Self { len: held.len, ..content }
    }
}

pub(super) fn serialize<S: Serializer>(trace: &Trace, to: S) -> Result<S::Ok, S::Error> {
    let Trace { initial: Image { dirs, files, links }, inos, steps } = trace.clone();
    let files = inos.iter().map(|(path, ino)| (*ino, StoredContents::from(&files[path]))).collect();
    StoredTrace { dirs, names: inos, files, links, steps }.serialize(to)
}

pub(super) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Trace, D::Error> {
    let StoredTrace { dirs, names, files, links, steps } = StoredTrace::<&'d [u8]>::deserialize(from)?;
    let contents: BTreeMap<Ino, Content> = files.into_iter().map(|(ino, held)| (ino, held.into())).collect();
    let content = |ino: &Ino| contents.get(ino).cloned().unwrap_or_default();
    let files = names.iter().map(|(path, ino)| (path.clone(), content(ino))).collect();
    Ok(Trace { initial: Image { dirs, files, links }, inos: names, steps })
}
