//! A state machine whose snapshot is never in memory: the sum of its commands, and many MiB that follow from the sum.

use std::io::{self, BufRead, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use seawall_openraft::Parcel;
use tokio::task::spawn_blocking;

use super::openraft::EntryPayload;
use super::{Entry, Membership, Meta, Snapshots};

#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) snapshots: Snapshots,
    mib: u64,
    /// What was applied, and the sum.
    state: Arc<Mutex<(Meta, u64)>>,
}

/// One MiB of the state. No two are alike, and none compresses.
fn block(sum: u64, number: u64) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 20];
    blake3::Hasher::new().update(format!("{sum} {number}").as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

impl Machine {
    pub(crate) fn open(snapshots: Snapshots, mib: u64) -> io::Result<Self> {
        let machine = Self { snapshots, mib, state: Arc::default() };
        machine.restore().map(|()| machine)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, (Meta, u64)> {
        self.state.lock().expect("no panic under the lock")
    }

    pub(crate) fn applied(&self) -> Meta {
        self.state().0.clone()
    }

    pub(crate) fn take(&self, entry: Entry) {
        let (meta, sum) = &mut *self.state();
        meta.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(number) => *sum += number,
            EntryPayload::Membership(m) => meta.last_membership = Membership::new(Some(entry.log_id), m),
        }
    }

    pub(crate) async fn build(&self) -> io::Result<(Meta, Parcel)> {
        let ((meta, sum), Self { snapshots, mib, .. }) = (self.state().clone(), self.clone());
        let write = move |out: &mut dyn Write| {
            out.write_all(&sum.to_le_bytes())?;
            (0..mib).try_for_each(|number| out.write_all(&block(sum, number)))
        };
        spawn_blocking(move || snapshots.save_with(&meta, write).map_err(io::Error::other)).await??;
        Ok(self.snapshots.transfer().current()?.expect("one was saved"))
    }

    pub(crate) async fn install(&self, parcel: Parcel) -> io::Result<()> {
        self.snapshots.transfer().install(parcel).await?;
        let machine = self.clone();
        spawn_blocking(move || machine.restore()).await?
    }

    /// Takes the state from the stored snapshot, and compares each byte.
    fn restore(&self) -> io::Result<()> {
        let Some((meta, mut reader)) = self.snapshots.transfer().reader()? else { return Ok(()) };
        let (mut sum, mut found) = ([0; 8], vec![0; 1 << 20]);
        reader.read_exact(&mut sum)?;
        let sum = u64::from_le_bytes(sum);
        for number in 0..self.mib {
            reader.read_exact(&mut found)?;
            assert!(found == block(sum, number), "MiB {number} is as the leader wrote it");
        }
        assert!(reader.fill_buf()?.is_empty(), "nothing follows");
        *self.state() = (meta, sum);
        Ok(())
    }
}
