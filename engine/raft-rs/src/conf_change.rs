//! Reads and writes the few protobuf fields of a configuration change that this crate needs, with either of raft's codecs.

use raft::eraftpb::{ConfChangeType, EntryType};
use seawall::LogId;

use crate::convert::found_at;

const VARINT: u64 = 0;
const BYTES: u64 = 2;

/// A protobuf field: its number, and its value as a number or as bytes.
type Field<'a> = (u64, u64, &'a [u8]);

/// An encoded `ConfChangeV2` that makes one node a voter.
pub(crate) fn add_voter(mut node: u64) -> Vec<u8> {
    let mut single = vec![2 << 3 | VARINT as u8];
    while node >= 0x80 {
        single.push(node as u8 | 0x80);
        node >>= 7;
    }
    single.push(node as u8);
    [vec![2 << 3 | BYTES as u8, single.len() as u8], single].concat()
}

/// The changes in a stored entry, or `None` if it is not a well-formed configuration change.
pub(crate) fn changes(stored: &[u8]) -> Option<Vec<(ConfChangeType, u64)>> {
    let entry = found_at(LogId::default(), stored).ok()?;
    let message = fields(&entry.data)?;
    let mut changes = match entry.get_entry_type() {
        EntryType::EntryNormal => return None,
        EntryType::EntryConfChange => vec![single(&message, 2)?],
        EntryType::EntryConfChangeV2 => {
            let singles = message.iter().filter(|(number, ..)| *number == 2);
            singles.map(|(.., bytes)| single(&fields(bytes)?, 1)).collect::<Option<_>>()?
        }
    };
    // Raft ignores a change of node 0.
    changes.retain(|(_, node)| *node != 0);
    Some(changes)
}

/// Whether a stored change enters a joint configuration.
pub(crate) fn enters_joint(stored: &[u8]) -> bool {
    let entry = found_at(LogId::default(), stored)
        .ok()
        .filter(|it| it.get_entry_type() == EntryType::EntryConfChangeV2);
    let message = entry.as_ref().and_then(|entry| fields(&entry.data)).unwrap_or_default();
    let has_transition = message.iter().any(|(number, value, _)| *number == 1 && *value != 0);
    has_transition || message.iter().filter(|(number, ..)| *number == 2).count() > 1
}

/// In both messages, the node id is the field after the type.
fn single(message: &[Field<'_>], type_field: u64) -> Option<(ConfChangeType, u64)> {
    let value = |wanted| message.iter().rfind(|(number, ..)| *number == wanted).map_or(0, |field| field.1);
    let types = [ConfChangeType::AddNode, ConfChangeType::RemoveNode, ConfChangeType::AddLearnerNode];
    Some((types.into_iter().find(|it| *it as u64 == value(type_field))?, value(type_field + 1)))
}

fn fields(mut bytes: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (key, value) = (varint(&mut bytes)?, varint(&mut bytes)?);
        let len = match key & 7 {
            VARINT => 0,
            BYTES => usize::try_from(value).ok()?,
            _ => return None,
        };
        fields.push((key >> 3, value, bytes.split_off(..len)?));
    }
    Some(fields)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let len = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(bytes.split_off(..len)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use protobuf::Message;
    use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2};

    use super::*;

    #[test]
    fn the_encoding_agrees_with_rafts_codec() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let stored = |flags: u8, bytes: Vec<u8>| [vec![flags], bytes].concat();
        let expected = [(AddNode, 1), (RemoveNode, 300), (AddLearnerNode, u64::MAX)];
        let mut all = ConfChangeV2::default();
        all.context = b"address".to_vec().into();
        for (kind, node) in expected {
            let (mut old, mut single) = (ConfChange::default(), ConfChangeSingle::default());
            (old.id, old.node_id, single.node_id) = (9, node, node);
            old.set_change_type(kind);
            single.set_change_type(kind);
            all.changes.push(single);
            assert_eq!(changes(&stored(1, old.write_to_bytes().unwrap())), Some(vec![(kind, node)]));

            let mut added = ConfChangeV2::default();
            added.merge_from_bytes(&add_voter(node)).unwrap();
            let added: Vec<_> = added.changes.iter().map(|it| (it.get_change_type(), it.node_id)).collect();
            assert_eq!(added, [(AddNode, node)]);
        }
        let all = stored(2, all.write_to_bytes().unwrap());
        assert_eq!(changes(&all), Some(expected.to_vec()));
        assert_eq!(changes(&all[..all.len() - 1]), None);
    }
}
