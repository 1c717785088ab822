//! Fetches chunks and entries with a sliding window of calls in flight, each on a thread of its own.
//!
//! This is only the fast path. It stops at the first call that fails, and leaves the rest to the single calls, which try other
//! peers and decide whether this one is silent.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::panic::resume_unwind;
use std::sync::mpsc::sync_channel;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use raft::Result;
use seawall::replica::supervised::{Window, entries_per_call};
use seawall::vfs::Vfs;
use seawall::{ChunkRef, Entry};

use super::session::Session;
use super::wire::Request;

/// A step starts calls for this long. The link is idle between two steps, so a limit in bytes would slow a fast one.
const STEP_TIME: Duration = Duration::from_secs(2);

struct Answered<T> {
    answer: T,
    received_bytes: usize,
    elapsed: Duration,
}

/// `None` if no thread could be started for it.
type Call<'scope, T> = Option<ScopedJoinHandle<'scope, Option<Answered<T>>>>;

impl<'a, V: Vfs> Session<'a, V> {
    fn start_call<'scope, T: Send + 'scope>(
        &self,
        scope: &'scope Scope<'scope, '_>,
        ask: impl FnOnce(&mut Session<'_, V>) -> Option<T> + Send + 'scope,
    ) -> Call<'scope, T>
    where
        'a: 'scope,
    {
        let supervisor = self.supervisor;
        let mut call = self.shared_call?;
        let run = move || {
            let begun = Instant::now();
            let mut session = Session::new(supervisor, &mut call);
            let answer = ask(&mut session)?;
            Some(Answered { answer, received_bytes: session.received_bytes, elapsed: begun.elapsed() })
        };
        thread::Builder::new().spawn_scoped(scope, run).ok()
    }

    fn finish_call<T>(&mut self, call: Call<'_, T>, window: &mut Window) -> Option<T> {
        let Some(Answered { answer, received_bytes, elapsed }) = call.and_then(join) else {
            window.on_failed();
            return None;
        };
        self.received_bytes += received_bytes;
        window.on_answered(elapsed);
        Some(answer)
    }

    /// Fetches and stores chunks. Returns `true` if it has stopped only because the step's time is up.
    pub(super) fn overlap_chunks(&mut self, source: u64, mut missing: &[ChunkRef]) -> Result<bool> {
        let group = &self.supervisor.group;
        let end = Instant::now() + STEP_TIME;
        let mut window = Window::for_chunks(missing);
        let limit = window.limit();
        let (queue, arrived) = sync_channel(limit);
        // The chunks that arrive while a batch is being stored form the next batch.
        let store = move || {
            arrived.iter().try_for_each(|first| {
                let batch: Vec<_> = std::iter::once(first).chain(arrived.try_iter()).take(limit).collect();
                group.put_all(&batch)
            })
        };
        thread::scope(|scope| {
            let Ok(storing) = thread::Builder::new().spawn_scoped(scope, store) else { return Ok(false) };
            let mut calls = VecDeque::new();
            let mut has_failed = false;
            loop {
                while !has_failed
                    && calls.len() < window.size()
                    && Instant::now() < end
                    && let Some(&ChunkRef { hash, .. }) = missing.split_off_first()
                {
                    calls.push_back(
                        self.start_call(scope, move |it| it.fetch(source, &Request::Chunk { hash })),
                    );
                }
                let Some(call) = calls.pop_front() else { break };
                has_failed |=
                    self.finish_call(call, &mut window).is_none_or(|chunk| queue.send(chunk).is_err());
            }
            drop(queue);
            join(storing).map(|()| !has_failed && !missing.is_empty())
        })
    }

    /// Appends committed entries of a range that follows `previous`, the peer's last reply.
    ///
    /// A reply is limited in bytes, so each request is sized by the entries seen last. If a reply falls short, the rest of its
    /// range goes to the front of the queue.
    pub(super) fn overlap_entries(
        &mut self,
        peer: u64,
        previous: &[Entry],
        range: RangeInclusive<u64>,
    ) -> Result<()> {
        let end = Instant::now() + STEP_TIME;
        let mut window = Window::for_entries();
        let mut per_call = entries_per_call(previous);
        let (mut unasked, last) = range.into_inner();
        thread::scope(|scope| {
            let start = |session: &Self, from, to| {
                (to, session.start_call(scope, move |it| it.committed_entries(peer, from..=to)))
            };
            let mut calls = VecDeque::new();
            while self.supervisor.group.status()?.recovering {
                while calls.len() < window.size()
                    && unasked <= last
                    && Instant::now() < end
                    && let Some(count) = per_call
                {
                    let to = last.min(unasked + count - 1);
                    calls.push_back(start(self, unasked, to));
                    unasked = to + 1;
                }
                let Some((to, call)) = calls.pop_front() else { break };
                let Some(entries) = self.finish_call(call, &mut window) else { break };
                per_call = entries_per_call(&entries);
                let next = self.supervisor.store_committed(&entries)?;
                match to.checked_sub(next) {
                    None => {}
                    // If the entries have become much larger, new ranges are faster than many calls for this one.
                    Some(rest) if per_call > Some(rest / 4) => calls.push_front(start(self, next, to)),
                    Some(_) => break,
                }
            }
            Ok(())
        })
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}
