//! Any program's crash states: recorded while it runs, presented to a checker, explained.
//!
//! I own nothing but the order of the parts. A recorder ([`fuse`] is one, [`calls`] another, and [`tracer`] stops a
//! program) hands what a program does to a [`trace_writer`], with the [`sites`] where it does it. That becomes a
//! [`recording`], which is kept in a [`file`](mod@file). [`crash_states`] makes the crash states of a recording,
//! [`present`] lays one out as a real directory, [`checker`] asks the user's command about it, or holds the program's
//! own words against what is [`expect`]ed, and [`search`] decides which are tried. [`classes`] makes few explained
//! findings of many failures, with the [`symbols`] of call sites; a [`page`] shows them and a [`ratchet`] remembers
//! them. `mount` starts a program again on a crash state, each time that its [`power`] has failed; several
//! directories are [`parts`] of one tree.
//!
//! [`sandbox`] keeps all that in namespaces of its own, so that nothing is left when a process dies; [`place`] says
//! where states are shown, [`temp_dirs`] what a checker's temporary files share with nobody, [`holes`] what a file
//! holds without them, and [`rights`] what others' programs may do. [`stalling`] is a disk that stops answering, for tests.

pub mod calls;
pub mod checker;
pub mod classes;
pub mod crash_states;
pub mod expect;
pub mod explore;
pub mod faults;
pub mod file;
pub mod fuse;
pub mod holes;
pub(crate) mod mount;
pub mod mutate;
pub mod nested;
pub mod page;
pub mod parts;
pub mod place;
pub mod power;
pub mod present;
pub mod ratchet;
pub mod record;
pub mod recording;
pub mod report;
pub mod rights;
pub mod sandbox;
pub mod search;
pub mod sites;
pub mod stalling;
pub mod stream;
pub mod symbols;
pub mod temp_dirs;
pub mod trace_writer;
pub mod tracer;
pub mod worker;
