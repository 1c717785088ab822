//! Compression in an open store: encoding batches, and giving the store its dictionary.
//!
//! The dictionary is stored in both copies of the identity file, and never changes. No envelope is queued until this
//! handle has made that file durable. Until then, entries are sampled and written as they are.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use seawall_format::envelope::Dictionary;

use super::{RawEngine, Shared};
use crate::log::compression::{self, Codec, Compression, CompressionWorker, EntryFilter, Samples, train};
use crate::metadata::identity::Feature;
use crate::state::submit::WriteBatch;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::options::Driver;

/// The compression state of a handle.
#[derive(Default)]
pub(crate) struct Compressor {
    is_on: AtomicBool,
    /// Set if the identity file has a dictionary.
    codec: OnceLock<Arc<Codec>>,
    /// Started for the first large batch. `None` if that failed.
    worker: OnceLock<Option<CompressionWorker>>,
    /// Whether the dictionary is known to be durable. After a failed directory sync, an open can see one that a power loss
    /// would still undo.
    is_durable: AtomicBool,
    samples: Mutex<Samples>,
    /// Held by the one caller that trains and stores the dictionary. Other writers do not wait for it.
    training: Mutex<()>,
}

impl Compressor {
    pub(super) fn new(dictionary: Option<Dictionary>) -> Self {
        let codec = dictionary.map(Codec::new).map(Arc::new).map_or_else(OnceLock::new, OnceLock::from);
        Self { codec, ..Self::default() }
    }

    /// What decodes stored entries. Call this after the entry has been found, as the store may get a dictionary at any time.
    #[inline]
    pub(crate) fn codec(&self) -> Option<&Codec> {
        self.codec.get().map(|codec| &**codec)
    }

    /// Whether the stored form of an entry can differ from the entry.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_on.load(Ordering::Relaxed) || self.codec().is_some()
    }

    fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Acquire)
    }
}

impl RawEngine {
    pub(crate) fn set_compression(&self, compression: Compression) -> Result<()> {
        let compressor = &self.shared.compressor;
        if compression != Compression::None {
            unless_short_of_resources(match compressor.codec() {
                Some(codec) => self.store_dictionary(codec.dictionary()),
                None => self.enable_feature(Feature::CompressedEntries),
            })?;
        }
        compressor.is_on.store(compression != Compression::None, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn compression(&self) -> Compression {
        if self.shared.compressor.is_on.load(Ordering::Relaxed) {
            Compression::Zstd
        } else {
            Compression::None
        }
    }

    /// Replaces the entries of a batch with their stored form. Holds no lock while it compresses.
    #[inline(never)]
    pub(super) fn encode(&self, batch: &mut WriteBatch) -> Result<()> {
        let compressor = &self.shared.compressor;
        let is_on = compressor.is_on.load(Ordering::Relaxed);
        failpoint!(MarkerNotEscaped if !is_on, return Ok(()));
        if is_on && !compressor.is_durable() {
            self.sample(batch)?;
        }
        let Some(codec) = compressor.codec.get() else { return Ok(()) };
        if !compressor.is_durable() && batch.payloads().any(|entry| codec.marks(entry)) {
            self.store_dictionary(codec.dictionary())?;
        }
        let start = || CompressionWorker::start(codec.clone());
        let has_threads = self.shared.options.driver == Driver::Threads;
        let worker = || has_threads.then(|| compressor.worker.get_or_init(start))?.as_ref();
        batch.encode(|entries| compression::encode(codec, entries, is_on && compressor.is_durable(), worker));
        Ok(())
    }

    /// Samples a batch. If that completes the samples, trains the dictionary and stores it.
    #[cold]
    fn sample(&self, batch: &WriteBatch) -> Result<()> {
        let compressor = &self.shared.compressor;
        let mut screen = EntryFilter::default();
        let mut entries = batch.payloads().filter(|entry| screen.admits(entry)).peekable();
        if entries.peek().is_none() {
            return Ok(());
        }
        let Some(samples) = lock(&compressor.samples).add(entries, self.shape.size) else { return Ok(()) };
        let Ok(_training) = compressor.training.try_lock() else { return Ok(()) };
        let dictionary = match compressor.codec() {
            Some(codec) => codec.dictionary().clone(),
            None => {
                train(&samples, self.shared.segments.vfs.entropy().map_err(Error::io("read", "entropy"))?)
            }
        };
        unless_short_of_resources(self.store_dictionary(&dictionary))
    }

    /// Replaces the identity file with one that has the dictionary, unless that is known to be durable.
    fn store_dictionary(&self, dictionary: &Dictionary) -> Result<()> {
        let Shared { queue, store_lock, segments, compressor, .. } = &*self.shared;
        let _metadata = store_lock.guard_metadata();
        queue.check_writable()?;
        failpoint!(DictionaryTrusted if compressor.codec().is_some(), compressor.is_durable.store(true, Ordering::Release));
        if !compressor.is_durable() {
            store_lock.add_dictionary(&segments.vfs, dictionary).inspect_err(|e| queue.poison_on(e))?;
            self.note_durable(Feature::CompressedEntries);
            segments.set_dictionary_tag(dictionary.tag());
            compressor.codec.get_or_init(|| Codec::new(dictionary.clone()).into());
            compressor.is_durable.store(true, Ordering::Release);
            *lock(&compressor.samples) = Samples::default();
        }
        Ok(())
    }
}

/// Ignores the failures that leave the identity file unchanged. The next full set of samples causes another attempt.
fn unless_short_of_resources(result: Result<()>) -> Result<()> {
    match result {
        Err(
            e @ (Error::NoSpace { .. } | Error::OutOfDescriptors { .. } | Error::UnsupportedFeature { .. }),
        ) => {
            tracing::warn!(%e, "entries are not compressed yet");
            Ok(())
        }
        other => other,
    }
}
