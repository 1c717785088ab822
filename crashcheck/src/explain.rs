//! Groups failing states by cause, and reports them as text, JSON, JUnit or HTML.

pub mod baseline;
pub mod classes;
pub(crate) mod coverage;
pub(crate) mod finding;
pub mod html;
mod junit;
pub mod report;
pub(crate) mod summary;
pub mod symbols;
pub(crate) mod unfinished;
