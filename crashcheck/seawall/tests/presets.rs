//! Checks that the presets' lives replay and shrink. The scoreboard runs them in full.

use seawall_check::inject::{Bug, Fault, with};
use seawall_check::simulator::presets::Preset;
use seawall_check::simulator::{Life, run, shrink};

#[test]
fn each_life_is_parsed_from_its_text() {
    for preset in [Preset::Crashes, Preset::Mirror, Preset::Backup, Preset::Transfer, Preset::Scenarios] {
        for life in preset.rounds(1, 1).step_by(5) {
            assert_eq!(life.to_string().parse(), Ok(life));
        }
    }
}

#[test]
fn rounds_have_equal_lengths() {
    for preset in [Preset::Mirror, Preset::Backup] {
        assert_eq!(preset.rounds(0, 7).count(), 7 * preset.rounds(0, 1).count());
    }
}

#[test]
fn the_failure_of_a_probe_keeps_its_property_and_shrinks() {
    let life = Preset::Mirror.life(0);
    with(Some(Fault::Bug(Bug::MirrorNotLocked)), || {
        let finding = run(&life).finding.unwrap();
        assert_eq!(finding.check.property(), "P19");
        assert_eq!(shrink(&life, &finding, || false).steps.len(), 1);
    });
}

#[test]
fn a_probe_does_nothing_where_it_does_not_apply() {
    let states = |config: &str, before: &str| {
        let text = format!("(config:[{config}],steps:[Batch,{before},Probe(Backup(MissingSegments)),Batch])");
        let lived = run(&text.parse::<Life>().unwrap());
        assert_eq!(lived.finding, None);
        lived.coverage.states
    };
    assert!(states("FixedSegments", "Kill") > 0);
    assert_eq!(states("FixedSegments", "FillDisk(free:0)"), 0);
    assert_eq!(states("FixedSegments,MirrorBoth", "Kill"), 0);
}
