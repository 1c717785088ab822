//! The values that an application passes in and gets back: options, errors, status and reports.

pub(crate) mod caveat;
pub(crate) mod error;
pub(crate) mod mirror;
pub(crate) mod options;
pub(crate) mod report;
pub(crate) mod salvage_report;
pub(crate) mod status;
