//! The classification of errors, and the text that an operator sees.

use std::io;

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Error, ErrorKind, Index, Lost, Options, Refusal, SnapshotFault, Vote};
use seawall_testkit::fixtures::{G, segments_of, with_group, without_threads};

use tracing::span;

#[test]
fn errors_have_a_kind_and_a_readable_message() {
    let vfs = MemVfs::new();
    let open = || Engine::open_in(vfs.clone(), Options::default()).map(|(engine, _)| engine);
    let missing = open().err().unwrap();
    Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
    let engine = open().unwrap();
    let vote = |term| engine.save_vote(G, Vote::new(term, 0, []));
    engine.create_group(G).and_then(|()| vote(5)).unwrap();
    let (locked, stale) = (open().err().unwrap(), vote(4).unwrap_err());
    engine.abandon();

    let lost = Lost::Entries { group: G, from: Index(3), to: Index(7), term: None };
    let transfer = |refusal| Error::Transfer { group: G, refusal };
    let newer = SnapshotFault::Unsupported { file: "a".into(), version: 9, supported: 1 };
    for (error, kind, text) in [
        (locked, ErrorKind::Retry, "locked by another writer"),
        (transfer(Refusal::AlteredChunk), ErrorKind::Retry, "group 1"),
        (stale, ErrorKind::InvalidRequest, "(term 4, rank 0) is not newer"),
        (transfer(Refusal::OtherCluster(2)), ErrorKind::InvalidRequest, "cluster 2"),
        (Error::Blocked { group: G, lost }, ErrorKind::Corruption, "lost entries 3 to 7 of group 1"),
        (SnapshotFault::Missing { file: "a".into() }.into(), ErrorKind::Corruption, "a is missing"),
        (newer.into(), ErrorKind::Fatal, "version 9"),
        (missing, ErrorKind::Fatal, "not a store"),
        (vote(6).unwrap_err(), ErrorKind::Fatal, "poisoned"),
    ] {
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn an_error_converts_to_an_io_error_that_contains_it() {
    let failed = |kind: io::ErrorKind| Error::Io { doing: "read", path: "a".into(), source: kind.into() };
    for (error, kind) in [
        (failed(io::ErrorKind::PermissionDenied), io::ErrorKind::PermissionDenied),
        (failed(io::ErrorKind::Interrupted), io::ErrorKind::Other),
        (Error::NoSpace { doing: "appending" }, io::ErrorKind::StorageFull),
        (Error::TimedOut { waited: std::time::Duration::ZERO }, io::ErrorKind::TimedOut),
        (Error::UnknownGroup { group: G }, io::ErrorKind::NotFound),
        (Error::GroupExists { group: G }, io::ErrorKind::AlreadyExists),
        (Error::UnsupportedFeature { file: "a".into(), bits: 1 }, io::ErrorKind::Unsupported),
        (Error::Locked, io::ErrorKind::ResourceBusy),
        (Error::Gap { group: G, index: Index(3), expected: Index(1) }, io::ErrorKind::InvalidInput),
        (SnapshotFault::Missing { file: "a".into() }.into(), io::ErrorKind::InvalidData),
        (Error::Closed, io::ErrorKind::Other),
    ] {
        let (text, details) = (error.to_string(), format!("{error:?}"));
        let converted = io::Error::from(error);
        assert_eq!((converted.kind(), converted.to_string()), (kind, text));
        assert_eq!(format!("{:?}", converted.downcast::<Error>().unwrap()), details);
    }
}

/// Panics on a warning.
struct NoWarnings;

impl tracing::Subscriber for NoWarnings {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }
    fn event(&self, event: &tracing::Event<'_>) {
        assert!(*event.metadata().level() > tracing::Level::WARN, "{event:?}");
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
#[should_panic(expected = "there is no guard file")]
fn a_log_without_a_vote_warns_of_a_missing_guard_file() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.append(G, &[seawall::Entry::command(1, 1, *b"entry")]).unwrap();
    engine.close().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let builder = seawall::Engine::builder().options(without_threads()).guard_file(dir.path().join("guard"));
    tracing::subscriber::with_default(NoWarnings, || builder.open_in(vfs).unwrap());
}

#[test]
fn a_new_store_logs_no_warning() {
    tracing::subscriber::with_default(NoWarnings, || {
        with_group(&segments_of(64 << 10), without_threads()).1.close().unwrap()
    });
}
