//! Fetches a long run of committed entries with several calls in flight, and appends the replies in order.
//!
//! A reply is limited in bytes, but a request names a range of indexes. Each range is therefore sized by the entries seen last.
//! If a reply falls short, the rest of its range goes to the front of the queue.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use seawall::replica::supervised::{Window, entries_per_call};
use seawall::vfs::Vfs;
use tokio::time::Instant;

use crate::entries::{Committed, Types};
use crate::group::Group;
use crate::shipment::Purpose;
use crate::transport::Transport;

struct Reply {
    asked: Range<u64>,
    entries: Committed,
    elapsed: Duration,
}

impl<V: Vfs> Group<V> {
    /// Appends `first`, and then entries below `end` for as long as concurrent calls supply them. The caller goes on with a
    /// single call, which reports why they did not.
    pub(super) async fn append_and_fetch_ahead<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
        window: &mut Window,
        first: Committed,
        end: u64,
    ) -> io::Result<()> {
        let mut per_call = entries_per_call(&first.0);
        self.blocking(move |group| group.catch_up(first)).await??;
        let mut unasked = self.next_index()?;
        let mut calls = FuturesOrdered::new();
        while window.limit() > 1 && self.status()?.recovering {
            while calls.len() < window.size()
                && unasked < end
                && let Some((handle, count)) = peer.concurrent_handle().zip(per_call)
            {
                let range = unasked..end.min(unasked.saturating_add(count));
                unasked = range.end;
                calls.push_back(self.fetch_range::<T>(handle, range));
            }
            let Some(reply) = calls.next().await else { break };
            let Ok(Reply { asked, entries, elapsed }) = reply else {
                window.on_failed();
                break;
            };
            window.on_answered(elapsed);
            per_call = entries_per_call(&entries.0);
            self.blocking(move |group| group.catch_up(entries)).await??;
            let rest = self.next_index()?..asked.end;
            match peer.concurrent_handle() {
                _ if rest.is_empty() => {}
                // If the entries have become much larger, new ranges are faster than many calls for this one.
                Some(handle) if rest.start > asked.start && per_call >= Some((rest.end - rest.start) / 4) => {
                    calls.push_front(self.fetch_range::<T>(handle, rest));
                }
                _ => break,
            }
        }
        Ok(())
    }

    async fn fetch_range<T: Types>(&self, mut peer: impl Transport, asked: Range<u64>) -> io::Result<Reply> {
        let begun = Instant::now();
        let entries = self.fetch::<T>(&mut peer, (asked.start, asked.end), Purpose::Rejoin).await?;
        let elapsed = begun.elapsed();
        Ok(Reply { asked, entries: self.encode_committed::<T>(&entries.unwrap_or_default())?, elapsed })
    }
}
