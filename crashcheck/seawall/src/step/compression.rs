//! Plans the entries of the `compress` step. The payloads of other steps are random, and so are never compressed.

use super::Planner;
use crate::oracle::{Act, What};

const TEXT_ENTRIES: usize = 3;
const TEXT_ENTRY_BYTES: usize = 500;
/// The payload bytes of a batch of compressible entries.
pub(crate) const TEXT_BATCH_BYTES: u64 = (TEXT_ENTRIES * TEXT_ENTRY_BYTES) as u64;

const WORDS: [&str; 8] = ["order ", "shipped ", "pending ", "customer ", "parcel ", "invoice ", "to ", "of "];

impl Planner<'_> {
    /// Appends compressible entries.
    pub(crate) fn text(&mut self) -> Vec<Act> {
        self.rewritten(&[TEXT_ENTRY_BYTES; TEXT_ENTRIES], |random| {
            // The first bytes hold the serial number, which keeps the payload unique.
            let (serial, rest) = random.split_at(8);
            let words = rest.iter().flat_map(|byte| WORDS[usize::from(*byte) % WORDS.len()].bytes());
            serial.iter().copied().chain(words).take(random.len()).collect()
        })
    }

    /// Appends an incompressible entry that starts with these bytes.
    pub(crate) fn starting_with(&mut self, prefix: &[u8]) -> Vec<Act> {
        self.rewritten(&[40], |random| [prefix, random].concat())
    }

    fn rewritten(&mut self, sizes: &[usize], rewrite: impl Fn(&[u8]) -> Vec<u8>) -> Vec<Act> {
        let mut acts = self.appends(sizes);
        for act in &mut acts {
            if let What::Append(entry) = &mut act.what {
                entry.data = rewrite(&entry.data).into();
            }
        }
        acts
    }
}
