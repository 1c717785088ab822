//! Tests of valid, corrupt and forged frames.

use std::sync::Arc;

use super::*;
use crate::record::Kind;
use crate::types::{GroupId, Incarnation, LeaderTag, LogId};

const PLACE: Place = Place { store: [7; 16], segment: SegmentId(3), epoch: Epoch(2), unit: 512 };

fn record(kind: Kind, index: u64, len: usize) -> Record {
    let (group, incarnation, id) = (GroupId(1), Incarnation(1), LogId::new(index, 2));
    let data = (0..len).map(|n| 1 + (n % 251) as u8).collect::<Arc<[u8]>>();
    Record { name: Name { kind, group, incarnation, id, leader: LeaderTag::NONE }, data }
}

fn entries(count: u64, len: usize) -> Vec<Record> {
    (1..=count).map(|index| record(Kind::Command, index, len)).collect()
}

/// Two entries and a vote, so the frame is duplicated.
fn with_a_vote() -> Vec<Record> {
    [entries(2, 30), vec![record(Kind::Vote, 0, 20)]].concat()
}

fn draft(records: &[Record], apart: usize) -> Draft<'_> {
    let (kind, first, mark) = (FrameKind::Batch, Position(10), Position(4));
    Draft { kind, records, echo: &[], state: &[], first, mark, chain: 9, offset: 1024, twin: false, apart }
}

fn checkpoint(state: &[u8]) -> Draft<'_> {
    Draft { kind: FrameKind::Checkpoint, state, twin: true, ..draft(&[], usize::MAX) }
}

/// The bytes of the first copy.
fn bytes_of(encoded: &Encoded, records: &[Record]) -> Vec<u8> {
    encoded.parts(records, 100).flatten().copied().collect()
}

/// A frame and its duplicate read back, however they are written.
#[test]
fn frames_read_back() {
    let before = encode(&draft(&with_a_vote(), usize::MAX), &PLACE).directory;
    for records in [entries(1, 0), entries(1, 999), entries(3, 1_000), entries(700, 2), with_a_vote()] {
        let draft = |apart| Draft { echo: &before.echo, ..draft(&records, apart) };
        let whole = bytes_of(&encode(&draft(usize::MAX), &PLACE), &records);
        for apart in [1, 50, 1_000] {
            let mut encoded = encode(&draft(apart), &PLACE);
            let (header, bytes) = (encoded.header, bytes_of(&encoded, &records));
            assert!(bytes == whole);
            assert_eq!(probe(&bytes, &PLACE, 1024), Probe::Frame(header.into()));
            assert_eq!(claimed_epoch(&bytes), Some(PLACE.epoch));
            let frame = open(&bytes, &header, PLACE.salt()).unwrap();
            assert_eq!(frame.echo.len(), before.counts.len());
            assert_eq!(
                (frame.items.len(), frame.payload_offset),
                (encoded.directory.counts.len(), encoded.payload_offset())
            );
            let payload = (frame.payload_offset - header.offset) as usize;
            assert!(bytes[payload..].starts_with(&records[0].data));
            assert_eq!(header.last(), Position(9 + records.len() as u64));
            assert_eq!(header.span() as usize, bytes.len() + header.twin as usize);
            assert_eq!(header.twin > 0, records.len() == 3 && records[2].name.kind == Kind::Vote);
            if header.twin > 0 {
                encoded.make_twin(PLACE.salt());
                let offset = header.offset + header.twin;
                let twin = Header { is_twin: true, offset, ..header };
                assert_eq!(probe(&encoded.bytes, &PLACE, offset), Probe::Frame(twin.into()));
            }
        }
    }
}

/// Payloads are written without a copy if they are large and few, and the frame has no duplicate.
#[test]
fn large_payloads_are_not_copied() {
    let is_apart = |records: &[Record]| encode(&draft(records, 1_000), &PLACE).apart;
    assert!(is_apart(&entries(1, 1_000)) && is_apart(&entries(512, 2)) && is_apart(&entries(600, 4)));
    assert!(!is_apart(&entries(1, 999)) && !is_apart(&entries(513, 2)));
    assert!(!is_apart(&[record(Kind::Vote, 0, 1_000)]));
}

/// Every changed byte is detected. Corrupt entry payloads or padding leave all record headers readable.
#[test]
fn corruption_is_classified_by_location() {
    let (records, state) = (with_a_vote(), vec![5; 50]);
    for draft in [draft(&records, usize::MAX), checkpoint(&state)] {
        let encoded = encode(&draft, &PLACE);
        let (header, whole) = (encoded.header, bytes_of(&encoded, draft.records));
        let payload = header.payload();
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 4;
            assert_eq!(matches!(probe(&bytes, &PLACE, 1024), Probe::Frame(_)), at >= HEADER_LEN, "byte {at}");
            if at < HEADER_LEN {
                continue;
            }
            let bad = open(&bytes, &header, PLACE.salt()).unwrap_err();
            let batch = draft.kind == FrameKind::Batch;
            let named = batch && (payload.start..payload.start + 60).contains(&at) || at >= payload.end;
            assert_eq!(bad.what == BAD_PADDING, at >= payload.end, "byte {at}");
            assert_eq!(bad.hollow.is_some(), batch && named, "byte {at}: {}", bad.what);
            assert_eq!(bad.items.len(), if batch && at >= payload.start { 2 } else { 0 }, "byte {at}");
        }
    }
}

/// A header with a valid checksum is rejected if it disagrees with the record index.
#[test]
fn a_record_index_that_disagrees_with_the_header_is_rejected() {
    let records = entries(3, 30);
    let encoded = encode(&draft(&records, usize::MAX), &PLACE);
    let (header, bytes) = (encoded.header, bytes_of(&encoded, &records));
    let records = header.records + 1;
    let payload_len = header.payload_len - 1;
    for header in [Header { records, ..header }, Header { payload_len, ..header }] {
        let bad = open(&bytes, &header, PLACE.salt()).unwrap_err();
        assert_eq!(bad.what, "the record index does not agree with the header");
    }
}

/// Each inconsistent field alone makes a header invalid.
#[test]
fn inconsistent_header_fields_are_rejected() {
    let (records, plain) = (with_a_vote(), entries(1, 20));
    let batch = encode(&draft(&records, usize::MAX), &PLACE).header;
    let last = u32::MAX - batch.twin - batch.frame_len;
    let whole = [
        batch,
        encode(&draft(&plain, usize::MAX), &PLACE).header,
        encode(&checkpoint(&[5; 50]), &PLACE).header,
        Header { first: Position(END - 3), ..batch },
        Header { epoch: Epoch(END - 1), ..batch },
        Header { mark: Position(9), ..batch },
        Header { offset: last, ..batch },
    ];
    assert!(whole.iter().all(|header| header.adds_up(512)), "{whole:?}");
    let broken = [
        Header { frame_len: batch.frame_len + 512, ..batch },
        Header { payload_len: batch.payload_len + 512, ..batch },
        Header { twin: 512, ..batch },
        Header { twin: batch.twin + 1, ..batch },
        Header { records: 0, ..batch },
        Header { kind: FrameKind::Checkpoint, ..batch },
        Header { first: Position(0), mark: Position(0), ..batch },
        Header { first: Position(END - 2), ..batch },
        Header { epoch: Epoch(END), ..batch },
        Header { mark: Position(10), ..batch },
        Header { offset: last + 1, ..batch },
    ];
    assert!(broken.iter().all(|header| !header.adds_up(512)), "{broken:?}");
}

/// A frame is valid only where it was written.
#[test]
fn a_frame_is_bound_to_its_store_segment_epoch_and_offset() {
    let header = encode(&draft(&with_a_vote(), usize::MAX), &PLACE).header;
    assert!(stands_here(&header, &PLACE, 1024));
    assert!(!stands_here(&header, &PLACE, 1536));
    let others = [
        Place { store: [8; 16], ..PLACE },
        Place { segment: SegmentId(4), ..PLACE },
        Place { epoch: Epoch(3), ..PLACE },
    ];
    assert!(others.iter().all(|place| !stands_here(&header, place, 1024) && place.salt() != PLACE.salt()));
    let twin = |twin| stands_here(&Header { is_twin: true, twin, ..header }, &PLACE, 1024);
    assert!(twin(1024) && !twin(1025) && !twin(0), "the first copy must precede the duplicate");
    let bytes = bytes_of(&encode(&draft(&with_a_vote(), usize::MAX), &PLACE), &[]);
    assert_eq!(probe(&bytes, &PLACE, 1536), Probe::Other);
}

/// Changing a frame's contents or position changes the chain value after it.
#[test]
fn the_chain_value_depends_on_the_preceding_frame() {
    let header = encode(&draft(&with_a_vote(), usize::MAX), &PLACE).header;
    let headers = [
        header,
        Header { chain: 10, ..header },
        Header { content_crc: !header.content_crc, ..header },
        Header { first: Position(11), ..header },
        Header { records: 4, ..header },
        Header { mark: Position(5), ..header },
    ];
    let values: std::collections::BTreeSet<u64> = headers.iter().map(Header::chain_after).collect();
    assert_eq!(values.len(), headers.len());
}

#[test]
fn an_alignment_unit_is_blank_only_if_all_zero() {
    let mut unit = vec![0; 1024];
    unit[512] = 1;
    assert_eq!(probe(&unit, &PLACE, 512), Probe::Blank);
    unit[511] = 1;
    assert_eq!(probe(&unit, &PLACE, 512), Probe::Other);
}
