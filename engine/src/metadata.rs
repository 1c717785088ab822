//! The small files: a store's identity and lock, its high-water file, audit log, quarantine and peers, the rollback guard, and
//! the locks of a migration.

pub(crate) mod audit_log;
pub(crate) mod guard;
pub(crate) mod highwater;
pub(crate) mod identity;
pub(crate) mod migration;
pub(crate) mod peer_files;
pub(crate) mod quarantine;
pub(crate) mod store_lock;
