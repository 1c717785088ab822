//! The small files: a store's identity and lock, its high-water file, audit log and quarantine, and the rollback guard.

pub(crate) mod audit_log;
pub(crate) mod guard;
pub(crate) mod highwater;
pub(crate) mod identity;
pub(crate) mod quarantine;
pub(crate) mod store_lock;
