//! Checks against something other than the simulation: a second [`reader`] of the format, the TLA+ [`spec`], and real
//! processes that are [killed](kill).

pub mod kill;
pub mod reader;
pub mod spec;
