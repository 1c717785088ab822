//! Complete runs, one for each kind of test. They combine `record`, `explore` and `explain`, and print nothing.

pub(crate) mod controls;
pub(crate) mod corruption;
pub mod explore;
pub mod faults;
pub mod mutate;
pub(crate) mod power_loss;
