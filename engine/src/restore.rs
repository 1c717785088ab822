//! New stores from what is left of old ones. They are written through an engine, by its loader.

mod backup;
pub(crate) mod founding;
mod loader;
mod omitted;
pub(crate) mod salvage;
