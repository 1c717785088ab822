//! Completes openraft's append callback, with or without its feature `single-threaded`.
//!
//! Normally the thread that finishes the fsync calls it. With `single-threaded` the callback is not `Send`, so a task
//! has to wait instead. `cfg` cannot test a dependency's features, so method resolution chooses: it takes the
//! implementation for a value if its bound holds, and otherwise the one for a reference.

use std::io;

use openraft_0_10::RaftTypeConfig;
use openraft_0_10::storage::IOFlushed;
use openraft_0_10::type_config::TypeConfigExt;
use seawall::Ticket;
use seawall::vfs::Vfs;

use crate::group::durable;

/// Calls `callback` exactly once: when the append is durable, or with its error.
pub(super) fn complete<C: RaftTypeConfig, V: Vfs>(
    callback: IOFlushed<C>,
    append: io::Result<Ticket<V>>,
) -> io::Result<()> {
    match append {
        Ok(ticket) => {
            Callback(Some(callback)).complete_after(ticket);
            Ok(())
        }
        Err(e) => {
            callback.io_completed(Err(io::Error::new(e.kind(), e.to_string())));
            Err(e)
        }
    }
}

struct Callback<C: RaftTypeConfig>(Option<IOFlushed<C>>);

trait CompleteAfter {
    fn complete_after<V: Vfs>(self, ticket: Ticket<V>);
}

impl<C: RaftTypeConfig> CompleteAfter for Callback<C>
where
    IOFlushed<C>: Send,
{
    fn complete_after<V: Vfs>(self, ticket: Ticket<V>) {
        if let Some(callback) = self.0 {
            ticket.signal(move |outcome| callback.io_completed(durable(outcome)));
        }
    }
}

impl<C: RaftTypeConfig> CompleteAfter for &mut Callback<C> {
    fn complete_after<V: Vfs>(self, ticket: Ticket<V>) {
        if let Some(callback) = self.0.take() {
            let outcome = ticket.into_future();
            drop(C::spawn(async move { callback.io_completed(durable(outcome.await)) }));
        }
    }
}
