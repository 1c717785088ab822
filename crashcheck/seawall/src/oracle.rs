//! Decides what a store must return, from what it acknowledged and from what is left on its disks.
//!
//! The [`Ledger`] has every state that the reference model has had. A [`Census`] lists the intact copies in a store's
//! directories. The [`properties`] compare the engine's answers with both, and either pass, name an [`Excuse`] of the fault
//! model, or return a [`Finding`]. The oracle uses the format crate's decoders, but none of the engine's decisions.

mod census;
mod damage;
mod excuse;
mod finding;
mod ledger;
pub mod properties;
mod segment;
mod timelines;

pub(crate) use census::BAD_SECTOR;
pub use census::{Census, Directory, SegmentCache};
pub use damage::{DamagedFile, OutdatedFile};
pub use excuse::Excuse;
pub use finding::{Check, Fact, Finding};
pub use ledger::{Damage, Ledger, StoreRecord, VersionId};
pub use seawall_testkit::model::*;
pub use timelines::Point;
