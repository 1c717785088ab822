//! The packed form of a manifest's live entries, in which a leader takes about three bytes instead of twenty.

use std::collections::BTreeMap;

use crate::application::{put_bytes, take_bytes};
use crate::record::{Item, Kind, Name, put_varint, take_varint};
use crate::types::{GroupId, Incarnation, Index, LeaderTag, LogId, Term};

pub(super) fn encode(items: &[Item]) -> Vec<u8> {
    let continues = |one: &Item, next: &Item| {
        (one.name.group, one.name.incarnation) == (next.name.group, next.name.incarnation)
            && one.end() == next.name.id.index
    };
    let mut out = Vec::new();
    let mut tags = BTreeMap::new();
    for block in items.chunk_by(continues) {
        let Name { group, incarnation, id, .. } = block[0].name;
        for number in [group.0, incarnation.0, id.index.0, block.len() as u64] {
            put_varint(&mut out, number);
        }
        let mut term = 0;
        for Item { name, count, .. } in block {
            put_varint(&mut out, (*count).into());
            put_varint(&mut out, name.id.term.0.wrapping_sub(term));
            term = name.id.term.0;
            let unused = tags.len() as u64;
            let number = *tags.entry(name.leader).or_insert(unused);
            put_varint(&mut out, number);
            if number == unused {
                put_bytes(&mut out, name.leader.as_bytes());
            }
        }
    }
    out
}

/// `None` if the bytes are malformed.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Item>> {
    let mut items = Vec::new();
    let mut tags = Vec::new();
    while !bytes.is_empty() {
        let group = GroupId(take_varint(&mut bytes)?);
        let incarnation = Incarnation(take_varint(&mut bytes)?);
        let mut id = LogId { index: Index(take_varint(&mut bytes)?), term: Term(0) };
        for _ in 0..take_varint(&mut bytes)? {
            let count = u32::try_from(take_varint(&mut bytes)?).ok()?;
            id.term.0 = id.term.0.wrapping_add(take_varint(&mut bytes)?);
            let number = usize::try_from(take_varint(&mut bytes)?).ok()?;
            if number == tags.len() {
                tags.push(LeaderTag::new(take_bytes(&mut bytes)?)?);
            }
            let name = Name { kind: Kind::Command, group, incarnation, id, leader: *tags.get(number)? };
            if count == 0 || !name.fits(count) {
                return None;
            }
            id = name.at(count).id;
            items.push(Item { name, sizes: Vec::new(), count });
        }
    }
    Some(items)
}
