//! New stores from what is left of old ones. They are written through an engine, by its loader.

pub(crate) mod founding;
pub(crate) mod salvage;
