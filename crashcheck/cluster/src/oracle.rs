//! Judges a run. The oracle sees every disk and state machine, and changes none.
//!
//! `history` and `errors` check safety while the cluster runs. `copies` records what each fault has left, `liveness` decides
//! from that whether a group must serve, and `tail` decides whether the model allows a lost write.

pub(crate) mod copies;
mod errors;
pub(crate) mod history;
pub(crate) mod liveness;
pub(crate) mod tail;
pub(crate) mod witnesses;
