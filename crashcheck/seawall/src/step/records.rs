//! Plans the batches of a `record` step.
//!
//! There are only two short keys, so that changes collide and the records of five groups fit the smallest segment.

use seawall::{GroupId, Index};

use super::{GUEST, Planner, pick, term_of};
use crate::oracle::{Act, What};

const KEYS: [&[u8]; 2] = [b"k", b"k\xff"];

impl Planner<'_> {
    /// Sets one of the two keys to a unique value, which must not exceed 40 bytes.
    pub fn put_record(&mut self, id: GroupId, key: usize, bytes: usize) -> Act {
        Act::new(id, What::Record(KEYS[key].into(), Some(self.payload(bytes))))
    }

    pub(super) fn records(&mut self) -> Vec<Vec<Act>> {
        let (id, other) = (self.id, pick(self.state, self.salt, 1));
        let delete = |id, key: usize| Act::new(id, What::Record(KEYS[key].into(), None));
        let (first, second) = (self.put_record(id, 0, 40), self.put_record(id, 1, 12));
        match self.variant(8) {
            0 => vec![vec![first]],
            1 => vec![[self.appends(&[40]), vec![second, self.higher_vote(other, false)]].concat()],
            2 => vec![vec![first, second], vec![delete(id, 0)]],
            3 => vec![vec![first, self.put_record(other, 1, 0), delete(id, 0), self.put_record(id, 0, 9)]],
            // The second batch is refused, after it has changed both keys and the vote.
            4 => {
                let gap = self.entry(self.group.last.index.0 + 2, term_of(self.group), 10);
                let refused = vec![delete(id, 0), self.higher_vote(id, false), second, self.act(gap)];
                vec![vec![first], refused]
            }
            // Each of these is refused, possibly before the store has any record.
            5 => {
                let long_key = self.act(What::Record(vec![7; 257], Some(Vec::new())));
                vec![vec![first, self.act(What::Commit(Index(u64::MAX)))], vec![second, long_key]]
            }
            6 => self.guest_records(),
            _ => vec![vec![second.clone()], vec![second], vec![delete(id, 0), delete(other, 1), first]],
        }
    }

    /// Gives the guest a record. If it exists, also recreates it, which must remove that record.
    fn guest_records(&mut self) -> Vec<Vec<Act>> {
        let [create, remove] = [What::Create(None), What::Remove].map(|what| Act::new(GUEST, what));
        let (old, new) = (self.put_record(GUEST, 0, 20), self.put_record(GUEST, 1, 20));
        if self.state.groups.contains_key(&GUEST) {
            vec![vec![old], vec![remove, create, new]]
        } else {
            vec![vec![create, new]]
        }
    }
}
