//! The checks of a simulated life. Each compares one answer of the engine with the ledger and a census.

mod availability;
mod contents;
mod errors;
mod open;
mod rebuilt;
mod refusal;

pub use availability::{last_copies, loss};
pub use contents::{contents, earlier_version, is_unconfirmed, one_log, outline, unchanged};
pub use errors::{error, losses_are_real, names_damaged_file, unread};
pub use open::{Opened, opened, watermark};
pub use rebuilt::{restored, salvaged};
pub use refusal::{Attempt, Ground, grounds, refusal};
