//! The state machine: keys and values in memory, and snapshots that are streamed to and from the store.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use seawall_openraft::{Parcel, Transfer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::network::{decode, encode};

/// A command: set a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Set {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
}

impl std::fmt::Display for Set {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} = {}", self.key, self.value)
    }
}

/// The result of the applied commands.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Data {
    pub(crate) values: BTreeMap<String, String>,
    pub(crate) commands: u64,
}

impl Data {
    pub(crate) fn apply(&mut self, set: Set) {
        self.values.insert(set.key, set.value);
        self.commands += 1;
    }

    /// One MiB of a snapshot's padding. No two are alike, and none compresses.
    fn padding(&self, number: u64) -> Vec<u8> {
        let (mut bytes, seed) = (vec![0; 1 << 20], format!("{} {number}", self.commands));
        blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }
}

/// Writes the content of a snapshot.
pub(crate) type Content<'a> = &'a dyn Fn(&mut dyn Write) -> io::Result<()>;

/// `M` is openraft's `SnapshotMeta`, which also describes what has been applied.
#[derive(Clone)]
pub(crate) struct Machine<M> {
    pub(crate) transfer: Transfer<M>,
    padding_mib: u64,
    state: Arc<Mutex<(M, Data)>>,
}

impl<M: Clone + Default + DeserializeOwned + Send + 'static> Machine<M> {
    pub(crate) fn new(transfer: Transfer<M>, padding_mib: u64) -> Self {
        Self { transfer, padding_mib, state: Arc::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, (M, Data)> {
        self.state.lock().expect("no panic under the lock")
    }

    /// Builds a snapshot. `save` is `Snapshots::save_with`.
    pub(crate) async fn build(
        &self,
        save: impl FnOnce(&M, Content<'_>) -> io::Result<bool> + Send + 'static,
    ) -> io::Result<(M, Parcel)> {
        let ((meta, data), mib) = (self.state().clone(), self.padding_mib);
        let write = move |out: &mut dyn Write| {
            out.write_all(&encode(&data)?)?;
            (0..mib).try_for_each(|number| out.write_all(&data.padding(number)))
        };
        spawn_blocking(move || save(&meta, &write)).await??;
        Ok(self.transfer.current()?.expect("one was saved"))
    }

    /// Loads the snapshot that the adapter's wrapper has stored.
    pub(crate) async fn load(&self) -> io::Result<()> {
        let machine = self.clone();
        spawn_blocking(move || machine.restore()).await?
    }

    /// Takes the state from the stored snapshot, and compares each byte of the padding.
    fn restore(&self) -> io::Result<()> {
        let Some((meta, mut reader)) = self.transfer.reader()? else { return Ok(()) };
        let (data, mut found): (Data, _) = (decode(&mut reader)?, vec![0; 1 << 20]);
        for number in 0..self.padding_mib {
            reader.read_exact(&mut found)?;
            assert!(found == data.padding(number), "MiB {number} is as the leader wrote it");
        }
        assert!(reader.fill_buf()?.is_empty(), "nothing follows");
        *self.state() = (meta, data);
        Ok(())
    }
}
