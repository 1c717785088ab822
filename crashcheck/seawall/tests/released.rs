//! Uses the parts of the library that exist only because a release offered them.

use seawall::backup::Purpose;
use seawall::{Damage, VerifyReport};
use seawall_check::backup::{self, Case};
use seawall_check::inject::{Bug, Fault, with};

#[test]
fn a_named_backup_case_runs_and_can_fail() {
    let case = Case::Written(Purpose::Checkpoint, 3);
    assert!(case.run().unwrap() > 0);
    assert!(with(Some(Fault::Bug(Bug::BackupNotMarked)), || case.run()).is_err());
    assert!(matches!(backup::cases(backup::STRIDE)[0], Case::Bounded));
}

#[test]
fn the_mixes_of_a_span_are_checked_one_at_a_time() {
    let spans = backup::live::spans(4).unwrap();
    let span = spans.iter().max_by_key(|span| span.mixes()).unwrap();
    assert_eq!(span.mixes(), 4);
    (0..4).for_each(|mix| span.judge(mix).unwrap());
}

#[test]
#[expect(deprecated)]
fn p12_verify_takes_a_flag() {
    let damage = Damage { file: "1.seg".into(), from: 0, to: 1, what: "the state is damaged".into() };
    let report = Ok(VerifyReport { damage: vec![damage], ..VerifyReport::default() });
    assert!(seawall_check::judge::p12_verify(&report, true).is_none());
    assert!(seawall_check::judge::p12_verify(&report, false).is_some());
}
