//! Enabling a format feature is atomic, durable on return, and keeps the store locked.

use crashcheck_core::disk::{Disk, explore, record};
use seawall::{Error, Feature};
use seawall_testkit::faults::{EIO, ENOSPC, Inject};
use seawall_testkit::fixtures::segments_of;

use super::*;

const FEATURE: Feature = Feature::ExactPayloads;

#[test]
fn the_store_stays_locked_and_keeps_the_feature() {
    let dir = tempfile::tempdir().unwrap();
    Engine::create(&dir, &CreateOptions::new(1, 1)).unwrap();
    let open = || Engine::open(&dir, Options::default());
    let (engine, _) = open().unwrap();
    assert_eq!(engine.features(), []);
    engine.enable_feature(FEATURE).unwrap();
    assert!(matches!(open(), Err(Error::Locked)) && !engine.status().removed);
    drop(engine);
    let (engine, report) = open().unwrap();
    assert_eq!((engine.features(), report.is_alarm()), (vec![FEATURE], false));
}

#[test]
fn each_crash_state_opens_without_an_alarm() {
    let recording = record(|disk: &Disk| {
        let vfs = MemVfs::from(disk.clone());
        let create = segments_of(16 << 10);
        Engine::create_in(&vfs, &create)?;
        let engine = open(&vfs);
        disk.record();
        engine.enable_feature(FEATURE).map(|()| disk.ack("enabled"))
    });
    let report = explore(&recording.unwrap(), |disk, acks| {
        let (engine, report) =
            Engine::open_in(MemVfs::from(disk.copy()), options()).map_err(|e| e.to_string())?;
        if report.is_alarm() || (!acks.is_empty() && !engine.has_feature(FEATURE)) {
            return Err(format!("{report}, features {:?}", engine.features()));
        }
        engine.enable_feature(FEATURE).map_err(|e| e.to_string())
    });
    assert!(report.passed() && report.states > 3, "{report}");
}

#[test]
fn a_failed_call_is_reported_and_loses_nothing() {
    for fault in [EIO, ENOSPC] {
        for number in 0..12 {
            let (vfs, engine) = store();
            vfs.fail(fault, move |call| call.number == number);
            let enabled = engine.enable_feature(FEATURE);
            vfs.set_faults(None);
            assert_eq!(enabled.is_ok(), engine.has_feature(FEATURE));
            drop(engine);
            let (engine, report) =
                Engine::open_in(MemVfs::from_image(vfs.durable_image()), options()).unwrap();
            assert!(
                !report.is_alarm() && (enabled.is_err() || engine.has_feature(FEATURE)),
                "{fault:?} at {number}"
            );
        }
    }
}
