//! The checks of a simulated life. Each compares one answer of the engine with the ledger and a census.

mod availability;
mod contents;
mod open;
mod rebuilt;

pub use availability::{last_copies, loss, losses_are_live, refusal};
pub use contents::{contents, earlier_version, outline, unchanged};
pub use open::{Opened, opened};
pub use rebuilt::{restored, salvaged};
