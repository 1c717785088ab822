//! Sends a snapshot of any size between two nodes, chunk by chunk, for both versions of openraft.
//!
//! The engine does the transfer, and the application supplies the transport. This module provides the value that
//! openraft passes around in place of a snapshot's bytes, and moves disk access off the runtime's worker threads.

use std::fmt::Display;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use seawall::replica::supervised::Window;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Digest, Engine, Error, GroupId, Received, SnapshotReader, SnapshotSender};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use crate::group::{Group, io_error};
use crate::overlap::overlap;
use crate::retry::retry_blocking;
use crate::transport::{Push, Transport, pack, unpack};

/// The snapshot of another store is copied this many chunks at a time.
const COPIED_CHUNKS: usize = 8;

/// The `SnapshotData` of a state machine whose snapshots stay on disk. The files are kept while it exists.
pub struct Parcel<V: Vfs = OsVfs>(Held<V>);

enum Held<V: Vfs> {
    Stored(Arc<SnapshotSender<V>>),
    Received(Box<Received<V>>),
}

impl<V: Vfs> Parcel<V> {
    /// The body of the network's `full_snapshot`: sends the chunks that the follower lacks, and returns openraft's
    /// response. The follower answers with [`Transfer::serve`]. After an error or a crash, the next call resumes.
    /// Each chunk takes a round trip, unless the transport is [`Concurrent`](crate::Concurrent).
    ///
    /// # Errors
    /// If the transport, the follower or a read fails.
    pub async fn send<Vote: Serialize, Response: DeserializeOwned>(
        &self,
        vote: Vote,
        mut follower: impl Transport,
    ) -> io::Result<Response> {
        let offer = pack(&Push::<()>::Offer, &self.manifest()?)?;
        let (missing, _): (Vec<[u8; 32]>, _) = unpack(follower.call(offer).await?)?;
        let window = Window::for_chunks(self.sender()?.chunks());
        let send = |mut handle, hash| async move { self.send_chunk(&mut handle, hash).await };
        for hash in overlap(&mut follower, window, missing.into(), send).await? {
            self.send_chunk(&mut follower, hash).await?;
        }
        let finish = pack(&Push::Finish(vote), &self.manifest()?)?;
        Ok(unpack(follower.call(finish).await?)?.0)
    }

    async fn send_chunk(&self, follower: &mut impl Transport, hash: [u8; 32]) -> io::Result<()> {
        let request = pack(&Push::<()>::Put, &self.chunk(hash).await?)?;
        unpack::<()>(follower.call(request).await?).map(drop)
    }

    /// For the peer's [`Transfer::offer`] and [`Transfer::finish`].
    ///
    /// # Errors
    /// If the parcel did not come from [`Transfer::current`].
    #[doc(hidden)]
    pub fn manifest(&self) -> io::Result<Vec<u8>> {
        self.sender().map(|sender| sender.manifest())
    }

    /// For the peer's [`Transfer::put`].
    ///
    /// # Errors
    /// As [`SnapshotSender::chunk`].
    #[doc(hidden)]
    pub async fn chunk(&self, hash: [u8; 32]) -> io::Result<Vec<u8>> {
        let sender = self.sender()?;
        tokio::task::spawn_blocking(move || sender.chunk(Digest(hash))).await?.map_err(io_error)
    }

    fn sender(&self) -> io::Result<Arc<SnapshotSender<V>>> {
        match &self.0 {
            Held::Stored(sender) => Ok(sender.clone()),
            Held::Received(_) => {
                Err(io::Error::other("a received snapshot must be installed before it can be sent"))
            }
        }
    }
}

/// Two stored snapshots are equal if they have the same chunks. One that is not yet installed equals nothing.
impl<V: Vfs> PartialEq for Parcel<V> {
    fn eq(&self, other: &Self) -> bool {
        let (Held::Stored(a), Held::Stored(b)) = (&self.0, &other.0) else { return false };
        a.chunks().iter().map(|part| part.hash).eq(b.chunks().iter().map(|part| part.hash))
    }
}

/// Sends and receives the snapshots of one state machine. `M` is openraft's `SnapshotMeta`.
///
/// The leader calls [`Parcel::send`], and the follower [`serve`](Self::serve).
#[derive(Clone)]
pub struct Transfer<M, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    decode_meta: fn(&[u8]) -> io::Result<M>,
}

impl<M: DeserializeOwned, V: Vfs> Transfer<M, V> {
    pub(crate) fn new(group: &Arc<Group<V>>, decode_meta: fn(&[u8]) -> io::Result<M>) -> Self {
        Self { group: group.clone(), decode_meta }
    }

    /// The stored snapshot, for `build_snapshot`. Reads only the manifest.
    ///
    /// # Errors
    /// If the read fails or the snapshot is corrupt.
    pub fn current(&self) -> io::Result<Option<(M, Parcel<V>)>> {
        let Some(sender) = self.open(Engine::snapshot_sender)? else {
            return Ok(None);
        };
        Ok(Some(((self.decode_meta)(&sender.spec().membership)?, Parcel(Held::Stored(Arc::new(sender))))))
    }

    /// [`Transfer::current`] for `get_current_snapshot`. If the manifest is corrupt, this awaits `rebuild`, which must be the
    /// state machine's `build_snapshot()`. An error would make openraft drop the state machine, which may be the last copy.
    /// For the same reason, it first waits for disk space.
    ///
    /// # Errors
    /// As [`Transfer::current`], unless the snapshot could be replaced.
    pub async fn current_or_rebuild<T, E: Display>(
        &self,
        rebuild: impl Future<Output = Result<T, E>>,
    ) -> io::Result<Option<(M, Parcel<V>)>> {
        if let Ok(stored) = self.current() {
            return Ok(stored);
        }
        self.group.rebuild_corrupt_snapshot(rebuild).await;
        self.current()
    }

    /// The bytes of the stored snapshot, for the state machine: at its start, and after an install. Its reads block.
    ///
    /// # Errors
    /// If the read fails or the snapshot is corrupt.
    pub fn reader(&self) -> io::Result<Option<(M, SnapshotReader<V>)>> {
        let Some(reader) = self.open(Engine::snapshot_reader)? else {
            return Ok(None);
        };
        Ok(Some(((self.decode_meta)(reader.membership())?, reader)))
    }

    /// Answers one request of the leader's [`Parcel::send`]. Once the snapshot is complete, `install` must pass it with
    /// the leader's vote to `Raft::install_full_snapshot`.
    ///
    /// # Errors
    /// If the request is malformed, a chunk is corrupt, or a write or `install` fails. Report it to the leader.
    pub async fn serve<Vote, Response, E, F>(
        &self,
        request: Vec<u8>,
        install: impl FnOnce(Vote, M, Parcel<V>) -> F,
    ) -> io::Result<Vec<u8>>
    where
        Vote: DeserializeOwned,
        Response: Serialize,
        E: Display,
        F: Future<Output = Result<Response, E>>,
    {
        let (request, body): (Push<Vote>, _) = unpack(request)?;
        match request {
            Push::Offer => pack(&self.offer(body).await?, &[]),
            Push::Put => self.put(body).await.and_then(|()| pack(&(), &[])),
            Push::Finish(vote) => {
                let (meta, parcel) = self.finish(body).await?;
                pack(&install(vote, meta, parcel).await.map_err(|e| io::Error::other(e.to_string()))?, &[])
            }
        }
    }

    /// The hashes of the chunks that this node lacks; none if it has a newer snapshot.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::offer`].
    #[doc(hidden)]
    pub async fn offer(&self, manifest: Vec<u8>) -> io::Result<Vec<[u8; 32]>> {
        let missing = self.group.receive(move |receiver| receiver.offer(&manifest)).await?;
        Ok(missing.iter().flatten().map(|part| part.hash.0).collect())
    }

    /// Stores a chunk. Durable on return.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::put`].
    #[doc(hidden)]
    pub async fn put(&self, chunk: Vec<u8>) -> io::Result<()> {
        self.group.receive(move |receiver| receiver.put(&chunk)).await.map(drop)
    }

    /// The snapshot to pass to `Raft::install_full_snapshot`. If this node has a newer snapshot, that one is returned:
    /// openraft then installs nothing and answers the leader.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::finish`].
    #[doc(hidden)]
    pub async fn finish(&self, manifest: Vec<u8>) -> io::Result<(M, Parcel<V>)> {
        match self.group.receive(move |receiver| receiver.finish(&manifest)).await? {
            Some(received) => Ok((
                (self.decode_meta)(&received.spec().membership)?,
                Parcel(Held::Received(Box::new(received))),
            )),
            None => self.current()?.ok_or_else(|| io_error(Error::NoSnapshot { group: self.group.id })),
        }
    }

    /// For `install_snapshot`: makes it the stored snapshot, unless that is newer. Durable on return. The stored
    /// snapshot of another store is copied, as a migration needs.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::install`], or if the parcel belongs to another cluster or group.
    pub async fn install(&self, parcel: Parcel<V>) -> io::Result<()> {
        let own = (self.group.engine.identity(), self.group.id);
        match parcel.0 {
            Held::Received(received) => {
                self.group.receive(|receiver| receiver.install(*received)).await.map(drop)
            }
            Held::Stored(sender) if (sender.spec().identity, sender.spec().group) == own => Ok(()),
            Held::Stored(sender) => {
                let copied = self.group.receive(move |receiver| {
                    let manifest = sender.manifest();
                    for parts in receiver.offer(&manifest)?.chunks(COPIED_CHUNKS) {
                        let chunks = parts.iter().map(|part| sender.chunk(part.hash));
                        receiver.put_all(&chunks.collect::<seawall::Result<Vec<_>>>()?)?;
                    }
                    receiver.install(receiver.finish(&manifest)?)
                });
                copied.await.map(drop)
            }
        }
    }

    /// `None` if no snapshot is stored.
    fn open<T>(&self, open: fn(&Engine<V>, GroupId) -> seawall::Result<T>) -> io::Result<Option<T>> {
        let opened = retry_blocking(&self.group.engine, || if_any(open(&self.group.engine, self.group.id)))?;
        self.group.status().map(|_| opened)
    }
}

pub(crate) fn if_any<T>(result: seawall::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(Error::NoSnapshot { .. } | Error::StaleSnapshot { .. }) => Ok(None),
        other => other.map(Some).map_err(io_error),
    }
}

fn not_streamed() -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        "a parcel cannot be streamed: implement `full_snapshot` with offer, put and finish",
    )
}

/// Always an error. openraft 0.9 requires these three traits of any `SnapshotData`, for the transport that `full_snapshot` replaces.
impl<V: Vfs> AsyncRead for Parcel<V> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Err(not_streamed()))
    }
}

impl<V: Vfs> AsyncWrite for Parcel<V> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(not_streamed()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Err(not_streamed()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Err(not_streamed()))
    }
}

impl<V: Vfs> AsyncSeek for Parcel<V> {
    fn start_seek(self: Pin<&mut Self>, _: io::SeekFrom) -> io::Result<()> {
        Err(not_streamed())
    }

    fn poll_complete(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Poll::Ready(Err(not_streamed()))
    }
}
