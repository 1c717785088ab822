//! Tests the decision on every combination of three segments and the high-water file.

use std::collections::BTreeMap;

use seawall_format::control::StateHeader;
use seawall_format::record::Name;
use seawall_format::segment::{Header, Run, Trailer};
use seawall_format::state::Checkpoint;
use seawall_format::types::{Epoch, GroupId, Identity, Incarnation, LeaderTag, LogId};

use super::*;
use crate::metadata::highwater::HighWater;
use crate::recovery::facts::FooterFact;
use crate::recovery::stale::stale;

const SHAPE: Shape = Shape {
    identity: Identity { cluster: 1, node: 1, store: [7; 16] },
    unit: 512,
    size: 64 << 10,
    halvings: 0,
};

/// The condition in which a segment is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// Sealed by a rotation, so its successor's name is durable.
    Rotated,
    /// Sealed by a recovery, so its successor is durable.
    Recovered,
    /// Its start is complete, and it has no footer.
    Open,
    /// Its start is incomplete, with no sign that it was ever complete.
    Begun,
    /// Its start is incomplete, but a trailer shows that it was once sealed.
    Damaged,
}

const ALL: [Found; 5] = [Found::Rotated, Found::Recovered, Found::Open, Found::Begun, Found::Damaged];

/// A store without groups, whose segments end at 10, 20 and 30.
fn segment(id: u64, found: Found) -> SegmentFact {
    let header = Header {
        segment: SegmentId(id),
        previous: SegmentId(id - 1),
        cut: Position(if found == Found::Begun { 0 } else { 10 * (id - 1) }),
        ..Header::first(&SHAPE)
    };
    let trailer = Trailer {
        seal: if found == Found::Recovered { Seal::Recovered } else { Seal::Rotated },
        store: SHAPE.identity.store,
        segment: header.segment,
        epoch: header.epoch,
        next: header.segment.next(),
        position: Position(10 * id),
        chain: 0,
        cut: SHAPE.unit,
        footer: SHAPE.unit,
        entries: 0,
        runs: 0,
        state_len: 0,
        table_crc: 0,
        runs_crc: 0,
        state_crc: 0,
        lost: 0,
    };
    let sealed = matches!(found, Found::Rotated | Found::Recovered);
    let checkpoint =
        StateHeader::decode(&Checkpoint::encode(header.previous, header.recovered_to, &[].into())).unwrap().0;
    let scan = Scan {
        header,
        header_good: true,
        known_durable: Position(0),
        state_header: (found == Found::Open).then_some(checkpoint),
        frames: Vec::new(),
        offset: SHAPE.unit,
        position: header.cut,
        chain: 0,
        broken: None,
        controls: Vec::new(),
        corrupt_frames: Vec::new(),
        gaps: Vec::new(),
        stopped: Default::default(),
        corrected: Vec::new(),
        from_twin: Vec::new(),
        dictionary_tag: Default::default(),
        ends_in_bad_sector: false,
        ends_in_damaged_header: false,
        rebuilt: Vec::new(),
        later: Vec::new(),
        misread: Vec::new(),
    };
    SegmentFact {
        id: header.segment,
        len: SHAPE.size,
        known_durable: Position(0),
        header: HeaderFact::Ours(header),
        footer: sealed.then(|| FooterFact { dictionary_tag: Default::default(), trailer, runs: Vec::new() }),
        stamp: Default::default(),
        header_from_trailer: None,
        manifest: None,
        hints: None,
        bad_footer: (found == Found::Damaged).then_some(trailer),
        state: sealed.then(Groups::new),
        corrupt_payloads: Vec::new(),
        scan: (!sealed).then_some(scan),
        misread: Vec::new(),
        recent: None,
        checksums: Default::default(),
    }
}

fn facts(found: [Found; 3], reached: Option<u64>) -> Facts {
    let high = |id| HighWater {
        epoch: Epoch(1),
        segment: SegmentId(id),
        position: Position(10 * (id - 1)),
        evidence: 0,
    };
    Facts {
        segments: (1..).zip(found).map(|(id, found)| segment(id, found)).collect(),
        has_snapshots: true,
        epoch: Epoch(1),
        high: reached.map(high),
        ..Facts::default()
    }
}

/// The segment in which the log should end, or the loss that should be reported.
fn expected(found: [Found; 3], reached: Option<u64>) -> std::result::Result<u64, Lost> {
    let file = |id| Lost::File { name: file_name(SegmentId(id)) };
    for id in (1..=3_u64).rev() {
        let before = id.checked_sub(2).map(|at| found[at as usize]);
        match found[id as usize - 1] {
            // Its successor is gone.
            Found::Rotated | Found::Recovered if id == 3 => return Err(file(4)),
            Found::Rotated | Found::Recovered | Found::Open => {
                return match reached {
                    // The high-water file names a later segment.
                    Some(high) if high > id => Err(file(high)),
                    _ => Ok(id),
                };
            }
            Found::Begun if before != Some(Found::Recovered) && reached < Some(id) => {}
            Found::Begun | Found::Damaged => return Err(Lost::State { segment: SegmentId(id) }),
        }
    }
    Err(Lost::File { name: "every segment".into() })
}

#[test]
fn every_combination_of_segment_states_gives_the_expected_decision() {
    let mut counts = BTreeMap::new();
    for n in 0..5 * 5 * 5 * 4 {
        let found = [ALL[n % 5], ALL[n / 5 % 5], ALL[n / 25 % 5]];
        let reached = [None, Some(1), Some(2), Some(3)][n / 125];
        let facts = facts(found, reached);
        let answer = match decide(&facts, &SHAPE) {
            Ok(verdict) if verdict.report.lost.is_empty() => Ok(facts.segments[verdict.newest].id.0),
            Ok(Verdict { report, .. }) => Err(report.lost),
            Err(Error::Corrupt { report }) => Err(report.lost),
            Err(other) => panic!("{other}"),
        };
        let expected = expected(found, reached).map_err(|lost| vec![lost]);
        assert_eq!(answer, expected, "{found:?}, reached {reached:?}");
        *counts.entry(answer.ok()).or_insert(0) += 1;
    }
    assert_eq!(counts.into_keys().collect::<Vec<_>>(), [None, Some(1), Some(2), Some(3)]);
}

#[test]
fn the_decision_table_is_total() {
    let mut counts = [0; 3];
    for bits in 0..8 {
        let candidate = Candidate { sealed: bits & 1 != 0, complete: bits & 2 != 0, exposed: bits & 4 != 0 };
        let expected = if bits & 3 != 0 {
            SegmentClass::Newest
        } else if bits & 4 != 0 {
            SegmentClass::Damaged
        } else {
            SegmentClass::Unfinished
        };
        assert_eq!(classify(candidate), expected, "{candidate:?}");
        counts[expected as usize] += 1;
    }
    assert_eq!(counts, [6, 1, 1]);
}

/// Any one sign that an incomplete segment was in service makes it corrupt rather than unfinished.
#[test]
fn any_sign_of_use_makes_an_incomplete_segment_corrupt() {
    type Change = fn(&mut SegmentFact);
    let signs: [(Change, bool); 6] = [
        (|_| {}, false),
        (|fact| fact.len += 1, false),
        (|fact| fact.len += 2, true),
        (|fact| fact.len -= 1, true),
        (|fact| fact.header = HeaderFact::Recycled(SegmentId(2)), false),
        (|fact| fact.header = HeaderFact::Recycled(SegmentId(4)), true),
    ];
    for (n, (change, exposed)) in signs.into_iter().enumerate() {
        let mut facts = facts([Found::Rotated, Found::Open, Found::Begun], Some(2));
        change(&mut facts.segments[2]);
        assert_eq!(decide(&facts, &SHAPE).is_err(), exposed, "sign {n}");
    }
}

#[test]
fn a_preallocated_file_with_a_later_segment_id_reveals_a_lost_segment() {
    for (stray, is_lost) in [(2, false), (3, false), (4, true)] {
        let mut facts = facts([Found::Rotated, Found::Rotated, Found::Open], Some(3));
        facts.stray = SegmentId(stray);
        let lost = decide(&facts, &SHAPE).unwrap().report.lost;
        let expected = is_lost.then(|| Lost::File { name: file_name(facts.stray) });
        assert_eq!(lost, Vec::from_iter(expected), "{stray}");
    }
}

#[test]
fn without_a_manifest_a_change_of_leader_across_missing_records_is_in_doubt() {
    let run = |index, leader: &[u8]| {
        let id = LogId::new(index, 1);
        let leader = LeaderTag::new(leader).unwrap();
        let name = Name { kind: Kind::Command, group: GroupId(1), incarnation: Incarnation(1), id, leader };
        Run { name, count: 2, start: 0, step: 1 }
    };
    let in_doubt = |next_segment, next_run| {
        let mut segments = [1, next_segment].map(|id| segment(id, Found::Rotated));
        let mut index = Index::default();
        for (fact, runs) in segments.iter_mut().zip([vec![run(1, b"a"), run(3, b"a")], vec![next_run]]) {
            index.add_sealed(fact.id, &runs);
            fact.footer.as_mut().unwrap().runs = runs;
        }
        Vec::from_iter(stale(&segments, &index).into_iter().map(|(_, index)| index.0))
    };
    for first in 2..=5 {
        assert_eq!(in_doubt(3, run(first, b"b")), [first - 1]);
        assert!(in_doubt(3, run(first, b"a")).is_empty() && in_doubt(2, run(first, b"b")).is_empty());
    }
}
