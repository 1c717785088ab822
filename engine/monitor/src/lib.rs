//! Lets `seawall top` and `seawall metrics` observe a running store.
//!
//! The application starts a [`Monitor`], which answers each [`ask`] with a [`Reading`].
//!
#![doc = include_str!("../README.md")]

#[cfg(feature = "metrics-0_25")]
mod forward;
mod names;
mod reading;
mod recorder;
mod socket;

pub use names::{Kind, METRICS, Metric};
pub use reading::{Distribution, GroupReading, Reading};
pub use recorder::Recorder;
pub use socket::{Monitor, SOCKET, ask};
