//! The released name of [`seawall_testkit::cluster`].

pub use seawall_testkit::cluster::*;
