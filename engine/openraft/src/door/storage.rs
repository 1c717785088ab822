//! Stores and loads the snapshots of a wrapped state machine.
//!
//! The type of the data is recognized at run time, because a state machine that stores its own snapshots may use any type.

use std::any::{TypeId, type_name};
use std::io::{self, Cursor};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use seawall::vfs::Vfs;

use crate::group::{Group, Id, Part, SPACE_POLL_INTERVAL, cast, io_error};
use crate::{Parcel, Transfer};

/// The last log id of a snapshot, and its encoded metadata.
pub(crate) type Header = (Option<Id>, Vec<u8>);

/// The two engine groups of one Raft group.
pub(crate) struct Storage<V: Vfs> {
    pub(crate) log: Arc<Group<V>>,
    /// `None` if the state machine stores its snapshots itself.
    pub(crate) snapshots: Option<Arc<Group<V>>>,
    /// The wait of the present snapshot has been logged.
    has_warned: AtomicBool,
}

/// The state before a snapshot is built.
pub(crate) struct Attempt {
    snapshots_without_space: usize,
}

fn is<A: 'static, B: 'static>() -> bool {
    TypeId::of::<A>() == TypeId::of::<B>()
}

fn unsupported<D>() -> io::Error {
    let message = format!(
        "a snapshot of type {} cannot be stored: use Vec<u8>, Cursor<Vec<u8>> or Parcel, or call `Builder::own_snapshots`",
        type_name::<D>()
    );
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

fn into_bytes<D: 'static>(data: D) -> io::Result<Vec<u8>> {
    let bytes = if is::<D, Vec<u8>>() { cast(data) } else { cast(data).map(Cursor::into_inner) };
    bytes.ok_or_else(unsupported::<D>)
}

fn from_bytes<D: 'static>(bytes: Vec<u8>) -> io::Result<D> {
    let data = if is::<D, Vec<u8>>() { cast(bytes) } else { cast(Cursor::new(bytes)) };
    data.ok_or_else(unsupported::<D>)
}

fn transfer<V: Vfs>(snapshots: &Arc<Group<V>>) -> Transfer<Vec<u8>, V> {
    Transfer::new(snapshots, |meta| Ok(meta.to_vec()))
}

impl<V: Vfs> Storage<V> {
    pub(crate) fn open(log: Arc<Group<V>>) -> io::Result<Arc<Self>> {
        let snapshots = match log.own_snapshots.get() {
            Some(_) => None,
            None => Some(Group::open(&log.engine, log.id.0, Part::Snapshots).map_err(io_error)?.into()),
        };
        Ok(Arc::new(Self { log, snapshots, has_warned: AtomicBool::new(false) }))
    }

    /// Fails at the start for a type that would otherwise fail at the first snapshot.
    pub(crate) fn check<D: 'static>(&self) -> io::Result<()> {
        let is_known = is::<D, Vec<u8>>() || is::<D, Cursor<Vec<u8>>>() || is::<D, Parcel<V>>();
        if is_known || self.snapshots.is_none() { Ok(()) } else { Err(unsupported::<D>()) }
    }

    /// Makes a snapshot durable, unless a newer one is stored, and returns its data.
    pub(crate) async fn save<D: 'static>(&self, header: Header, data: D) -> io::Result<D> {
        let Some(snapshots) = &self.snapshots else { return Ok(data) };
        self.has_warned.store(false, Ordering::Relaxed);
        if is::<D, Parcel<V>>() {
            transfer(snapshots).install(cast(data).ok_or_else(unsupported::<D>)?).await?;
            let stored = self.load().await?.map(|(_, parcel)| parcel);
            return stored.ok_or_else(|| io::Error::other("the new snapshot is missing"));
        }
        let mut snapshot = (header, into_bytes(data)?);
        let mut waiting = None;
        loop {
            let save = move |group: &Group<V>| {
                let ((last, meta), content) = &snapshot;
                (group.save_or_keep(*last, meta, content), snapshot)
            };
            let saved;
            (saved, snapshot) = snapshots.blocking(save).await?;
            let lacks_space = saved.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::StorageFull);
            if !lacks_space || !self.log.waits_for_space() {
                return saved.and_then(|_| from_bytes(snapshot.1));
            }
            waiting.get_or_insert_with(|| self.log.watch.waiting_snapshots.clone());
            self.await_space().await;
        }
    }

    async fn await_space(&self) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                group = self.log.id.0,
                "the disk is full, and a snapshot is waiting: free some space"
            );
        }
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }

    pub(crate) fn attempt(&self) -> Attempt {
        Attempt { snapshots_without_space: self.log.replica.snapshots_without_space() }
    }

    /// What to give openraft instead of the error, if the state machine has streamed a snapshot that did not fit. A builder may
    /// consume its state, so it is not called again. The copy in memory is stored once it fits. Without one, the result is the
    /// previous snapshot, and openraft builds another later.
    ///
    /// openraft 0.9 keeps only the text of an error, so the store's counter shows the cause.
    pub(crate) async fn outlast_full_disk<D: 'static>(&self, attempt: Attempt) -> Option<(Vec<u8>, D)> {
        let lacks_space = self.log.replica.snapshots_without_space() > attempt.snapshots_without_space;
        if !(is::<D, Parcel<V>>() && lacks_space) {
            return None;
        }
        while self.log.waits_for_space() {
            self.await_space().await;
            // An error leaves the copy in memory.
            drop(self.log.blocking(Group::store_unsaved).await);
            if self.log.unsaved_last().is_none() {
                return self.load().await.ok().flatten();
            }
        }
        None
    }

    /// The encoded metadata and the data of the stored snapshot.
    pub(crate) async fn load<D: 'static>(&self) -> io::Result<Option<(Vec<u8>, D)>> {
        let Some(snapshots) = &self.snapshots else { return Ok(None) };
        if is::<D, Parcel<V>>() {
            let Some((meta, parcel)) = transfer(snapshots).current()? else { return Ok(None) };
            return Ok(Some((meta, cast(parcel).ok_or_else(unsupported::<D>)?)));
        }
        let Some((meta, content)) = snapshots.blocking(Group::load_snapshot).await?? else { return Ok(None) };
        Ok(Some((meta, from_bytes(content)?)))
    }
}
