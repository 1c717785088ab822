//! The public handles, which have the file system as a type parameter. The code below them has none.
//!
//! Each is a thin wrapper: it erases the types of its arguments, and calls a `Raw` type that has no parameter. An application
//! therefore compiles only these wrappers, and the engine is compiled once, in this crate. A method's contract is documented
//! here. Its logic belongs to the `Raw` type.

use std::marker::PhantomData;

mod backup;
pub(crate) mod builder;
mod engine;
mod restore;
mod snapshot;
mod store;
mod ticket;
mod transfer;

pub use engine::Engine;
pub use restore::{Founding, Salvage};
pub use snapshot::{SnapshotReader, SnapshotWriter};
pub use store::Store;
pub use ticket::{Flush, Synced, Ticket};
pub use transfer::{Received, SnapshotReceiver, SnapshotSender};

/// Stands for the file system of a handle. It has all auto traits, whether or not `V` has them.
pub(crate) type Erased<V> = PhantomData<fn() -> V>;
