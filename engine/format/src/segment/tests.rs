//! Tests of valid, corrupt and forged headers, run tables and footers.

use super::*;
use crate::mend::put;

const PLACE: Place = Place { store: [7; 16], segment: SegmentId(3), epoch: Epoch(2), unit: 512 };

fn identity() -> Identity {
    Identity { cluster: 1, node: 2, store: PLACE.store }
}

fn name(index: u64) -> Name {
    let (group, incarnation, leader) = (GroupId(1), Incarnation(1), LeaderTag::NONE);
    Name { kind: Kind::Command, group, incarnation, id: LogId::new(index, 2), leader }
}

#[test]
fn segment_file_names_round_trip() {
    for id in [1, 0xab, END - 1].map(SegmentId) {
        assert_eq!(parse_name(&file_name(id)), Some(id));
    }
    let others = ["0000000000000001", "1.seg", "00000000000000001.seg", "00000000000000AB.seg", "seg"];
    assert!(others.iter().all(|name| parse_name(name).is_none()));
    assert_eq!(parse_name(&file_name(SegmentId(END))), None);
    assert!(is_spare(&spare_name(0)) && is_spare(&spare_name(0xab)) && !is_spare("spare-00000000000000AB"));
}

/// Decoding tells a valid header from a recycled, foreign, newer or impossible one.
#[test]
fn decoding_classifies_segment_headers() {
    let shape = Shape { identity: identity(), unit: 512, size: 16 << 10, halvings: 0 };
    let header = Header { segment: PLACE.segment, epoch: PLACE.epoch, ..Header::first(&shape) };
    let (whole, ours) = (header.encode(), |raw: &[u8]| Header::decode(raw, PLACE.segment, &identity()));
    assert_eq!((whole.len(), header.place()), (512, PLACE));
    assert_eq!(ours(&whole), HeaderFact::Ours(header));
    assert_eq!(Header::decode(&whole, SegmentId(4), &identity()), HeaderFact::Recycled(PLACE.segment));
    let other = Identity { node: 3, ..identity() };
    assert_eq!(Header::decode(&whole, PLACE.segment, &other), HeaderFact::Foreign(identity()));
    assert_eq!(
        [ours(&[0; 512]), ours(&[]), ours(&whole[..100])],
        [HeaderFact::Blank, HeaderFact::Damaged, HeaderFact::Damaged]
    );
    for at in 0..HeaderBytes::LEN {
        let mut raw = whole.clone();
        raw[at] ^= 4;
        assert_eq!(ours(&raw), HeaderFact::Damaged, "byte {at}");
    }
    // A newer format may have a longer header, but never a shorter one.
    let claims = |version: u32, len: usize| {
        let mut raw = whole.clone();
        put::<HeaderBytes>(&mut raw, "version", &version);
        put::<HeaderBytes>(&mut raw, "length", &len32(len));
        seal(&mut raw[..len], 0);
        ours(&raw)
    };
    assert_eq!(claims(FORMAT_VERSION + 1, HeaderBytes::LEN + 9), HeaderFact::Newer(FORMAT_VERSION + 1));
    assert_eq!(claims(FORMAT_VERSION + 1, 30), HeaderFact::Damaged);
    let last = Header { cut: Position(END - 1), recovered_to: Position(END - 1), ..header };
    assert_eq!(ours(&last.encode()), HeaderFact::Ours(last));
    let beyond = Header { recovered_to: Position(END), ..header };
    assert_eq!(ours(&beyond.encode()), HeaderFact::Damaged);
}

/// Compares a run with the list of its indexes.
#[test]
fn a_run_behaves_like_the_list_of_its_entries() {
    let run = Run { name: name(5), count: 4, start: 7, step: 0 };
    let indexes: Vec<u64> = (5..9).collect();
    assert_eq!(run.last(), Index(8));
    for index in 0..12 {
        let below = indexes.iter().filter(|n| **n < index).count();
        assert_eq!(run.below(Index(index)) as usize, below);
        let number = indexes.iter().position(|n| *n == index);
        assert_eq!(run.number(Index(index)).map(|n| n as usize), number);
        if index <= 8 {
            let mut rest = run;
            rest.skip_to(Index(index));
            let gone = len32(below);
            assert_eq!(
                rest,
                Run { name: name(5 + u64::from(gone)), count: 4 - gone, start: 7 + gone, step: 0 }
            );
        }
    }
    let places: Vec<_> = EntryRef::following(&[(3, 1), (0, 2), (5, 3)], 10).collect();
    assert_eq!(
        places.iter().map(|at| (at.offset, at.end())).collect::<Vec<_>>(),
        [(10, 13), (13, 13), (13, 18)]
    );
}

#[test]
fn an_invalid_run_table_row_is_rejected() {
    let run = Run { name: name(5), count: 4, start: 7, step: 0 };
    let mut raw = Vec::new();
    run.encode(DictionaryTag::NONE, &mut raw);
    let read = |raw: &[u8], entries| Run::decode(raw.try_into().unwrap(), entries);
    assert_eq!((read(&raw, 11), read(&raw, 10)), (Some(run), None));
    let changed = |change: &dyn Fn(&mut [u8])| {
        let mut raw = raw.clone();
        change(&mut raw);
        read(&raw, 11)
    };
    assert_eq!(changed(&|raw| put::<Row>(raw, "count", &0u32)), None);
    assert_eq!(changed(&|raw| put::<Row>(raw, "kind", &Kind::Vote)), None);
    assert_eq!(changed(&|raw| put::<Row>(raw, "index", &Index(END - 3))), None);
    assert!(changed(&|raw| put::<Row>(raw, "index", &Index(END - 4))).is_some());
}

/// Runs refer to disjoint, ascending rows, and may skip some.
#[test]
fn runs_must_not_overlap() {
    let adds_up = |entries: usize, runs: &[(u32, u32)]| {
        let entries = vec![EntryRef { offset: 0, len: 0, crc: 0 }; entries];
        let runs =
            runs.iter().map(|(start, count)| Run { name: name(1), count: *count, start: *start, step: 0 });
        Footer { entries, runs: runs.collect(), state: Vec::new() }.adds_up()
    };
    assert!(adds_up(0, &[]) && adds_up(3, &[(0, 2), (2, 1)]) && adds_up(5, &[(1, 1), (3, 1)]));
    assert!(!adds_up(3, &[(0, 2), (1, 1)]) && !adds_up(3, &[(0, 0)]) && !adds_up(2, &[(0, 2), (2, 1)]));
}

/// A trailer is valid only in its own segment, and only if the file holds all the parts that it describes.
#[test]
fn a_trailer_locates_the_parts_of_its_footer() {
    let entries: Vec<_> = EntryRef::following(&[(9, 1), (9, 2), (9, 3)], 1024).collect();
    let footer = Footer {
        entries,
        runs: vec![Run { name: name(5), count: 3, start: 0, step: 0 }],
        state: vec![6; 40],
    };
    let (seal_by, next) = (Seal::Rotated, SegmentId(4));
    let ending = Ending { seal: seal_by, next, position: Position(8), chain: 5, cut: 1536, lost: 0 };
    let (bytes, trailer) = footer.encode(&PLACE, &ending, 2048);
    assert!(bytes.len().is_multiple_of(512));
    let parts = trailer.parts().map(|part| part.end - part.start);
    assert_eq!(parts, [3 * ENTRY_LEN as u64, RUN_LEN as u64, 40]);
    let part = |n: usize| trailer.parts()[n].start as usize - 2048..trailer.parts()[n].end as usize - 2048;
    assert_eq!(bytes[part(2)], footer.state);
    assert_eq!(Run::decode(bytes[part(1)].try_into().unwrap(), 3), Some(footer.runs[0]));

    for len in 0..600 {
        let (bytes, trailer) = Footer { state: vec![6; len], ..footer.clone() }.encode(&PLACE, &ending, 2048);
        let needed = trailer.parts()[2].end as usize - 2048 + TrailerBytes::LEN;
        assert_eq!(bytes.len(), needed.next_multiple_of(512), "a state of {len} bytes");
    }

    let len = 2048 + bytes.len() as u64;
    let raw: [u8; TrailerBytes::LEN] = *bytes.last_chunk().unwrap();
    let read = |raw: &[u8; TrailerBytes::LEN], len| Trailer::decode(raw, &PLACE, len);
    assert_eq!(read(&raw, len), Some(trailer));
    let least = trailer.parts()[2].end + TrailerBytes::LEN as u64;
    assert_eq!((read(&raw, least), read(&raw, least - 1)), (Some(trailer), None));
    for at in 0..raw.len() {
        let mut raw = raw;
        raw[at] ^= 4;
        assert_eq!(read(&raw, len), None, "byte {at}");
    }
    // Change fields and keep the checksum valid.
    let changed = |change: &dyn Fn(&mut [u8])| {
        let mut raw = raw;
        change(&mut raw);
        seal(&mut raw, seed(PLACE.salt()));
        read(&raw, len).is_some()
    };
    assert!(changed(&|raw| put::<TrailerBytes>(raw, "cut", &2048u32)));
    assert!(!changed(&|raw| put::<TrailerBytes>(raw, "cut", &2049u32)));
    assert!(!changed(&|raw| put::<TrailerBytes>(raw, "version", &2u32)));
    assert!(!changed(&|raw| put::<TrailerBytes>(raw, "segment", &SegmentId(4))));
    for field in ["position", "next"] {
        assert!(changed(&|raw| put::<TrailerBytes>(raw, field, &(END - 1))));
        assert!(!changed(&|raw| put::<TrailerBytes>(raw, field, &END)));
    }
}
