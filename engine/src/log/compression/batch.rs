//! Replaces the entries of a batch with their stored form.

use std::sync::Arc;

use super::policy::{EntryFilter, is_worth_sharing};
use super::{Codec, CompressionWorker};

/// Compresses the entries that this makes shorter, if `compresses` is set, and escapes those that look like an envelope.
/// `worker` is called only for a batch that is large enough to share.
pub(crate) fn encode<'a, 'b>(
    codec: &Codec,
    entries: impl Iterator<Item = &'a mut Arc<[u8]>>,
    compresses: bool,
    worker: impl FnOnce() -> Option<&'b CompressionWorker>,
) {
    let (mut candidates, mut screen) = (Vec::new(), EntryFilter::default());
    for entry in entries {
        if compresses && screen.admits(entry) {
            candidates.push(entry);
        } else {
            codec.escape_if_marked(entry);
        }
    }
    let is_shared = is_worth_sharing(candidates.len(), candidates.iter().map(|entry| entry.len()).sum());
    let offer = || worker()?.offer(candidates.iter().map(|entry| Arc::clone(entry)));
    let job = is_shared.then(offer).flatten();
    let mut session = codec.session();
    for (n, entry) in candidates.into_iter().enumerate() {
        match job.as_ref().and_then(|job| job.reach(n)).unwrap_or_else(|| session.compress(entry)) {
            Some(envelope) => *entry = envelope,
            None => codec.escape_if_marked(entry),
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::envelope::Dictionary;

    use super::*;

    #[test]
    fn the_result_is_the_same_with_and_without_the_worker_thread() {
        let codec = Arc::new(Codec::new(Dictionary::new(*b"a marker", b"entry number".to_vec()).unwrap()));
        let worker = CompressionWorker::start(codec.clone());
        let entry = |n: usize| format!("entry number {n}, ").repeat(n % 100).into_bytes().into();
        let original: Vec<Arc<[u8]>> = (0..2000).map(entry).collect();
        let [alone, assisted] = [None, worker.as_ref()].map(|worker| {
            let mut entries = original.clone();
            encode(&codec, entries.iter_mut(), true, || worker);
            entries
        });
        assert!(alone == assisted && alone != original);
        assert!(assisted.into_iter().map(|stored| codec.decode(stored).unwrap()).eq(original));
    }
}
