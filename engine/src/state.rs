//! The groups in memory: where each entry is, which batches are valid, and how a record changes its group. Does no I/O.

pub(crate) mod generation;
pub(crate) mod group_map;
pub(crate) mod index;
pub(crate) mod submit;
pub(crate) mod transition;
pub(crate) mod truncations;
