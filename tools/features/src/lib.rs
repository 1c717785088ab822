//! This package has no code. Its manifest enables features of dependencies, so that cargo compiles each of them once.
//!
//! Cargo chooses a dependency's features from the packages that a command selects. If two commands differ in one feature
//! of `syn` or `rustix`, the second compiles nearly everything again, including the engine.
//! `crashcheck/seawall/tests/features.rs` reports a feature that is missing here.
