//! The key-value map, with the semantics of etcd's transactions. It keeps only the newest revision of each key.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use etcd_client::proto::*;
use etcd_client::{CompareOp, SortOrder};

use crate::Refusal;

mod stream;

/// The bytes that a key counts for, in addition to its name and value.
const OVERHEAD: usize = 64;
/// The revisions that a founding skips if the clock is wrong: a year of 35,000 writes per second.
const REVISIONS_WITHOUT_CLOCK: i64 = 1 << 40;

/// Keys and values are shared, so that a snapshot can copy the map quickly.
#[derive(Clone, Default)]
pub(crate) struct Map {
    /// The number of transactions that have changed something, and of the revisions that foundings have skipped.
    changes: i64,
    bytes: usize,
    records: BTreeMap<Arc<[u8]>, Record>,
}

#[derive(Clone, Default)]
struct Record {
    created: i64,
    modified: i64,
    version: i64,
    value: Arc<[u8]>,
}

impl Record {
    fn size(&self, key: &[u8]) -> usize {
        OVERHEAD + key.len() + self.value.len()
    }

    fn to_proto(&self, key: &[u8], has_value: bool) -> PbKeyValue {
        let (create_revision, mod_revision, version) = (self.created, self.modified, self.version);
        let value = if has_value { self.value.to_vec() } else { Vec::new() };
        PbKeyValue { key: key.to_vec(), create_revision, mod_revision, version, value, lease: 0 }
    }
}

/// The operations of one branch of a transaction.
pub(crate) fn operations(branch: &[PbTxnRequestOp]) -> impl Iterator<Item = &PbTxnOpRequest> + Clone {
    branch.iter().filter_map(|operation| operation.request.as_ref())
}

impl Map {
    /// etcd's revisions start at 1.
    pub(crate) fn revision(&self) -> i64 {
        self.changes + 1
    }

    /// Skips the revisions that the old cluster may have used after its last surviving entry. `floor` is the time of the
    /// founding. If that is not ahead, some clock was wrong.
    pub(crate) fn skip_revisions(&mut self, floor: i64) {
        let is_plausible = floor > self.changes.max(REVISIONS_WITHOUT_CLOCK);
        self.changes = if is_plausible { floor } else { self.changes + REVISIONS_WITHOUT_CLOCK };
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// An empty `end` selects one key, and a zero byte selects all keys from `key` on.
    fn range<'a>(
        &'a self,
        key: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Arc<[u8]>, &'a Record)> + Clone + use<'a> {
        let end = match end {
            [] => Included(key),
            [0] => Unbounded,
            _ => Excluded(end.max(key)),
        };
        self.records.range::<[u8], _>((Included(key), end))
    }

    /// The records that a range request returns, in its order.
    fn selected<'a>(
        &'a self,
        get: &PbRangeRequest,
    ) -> impl Iterator<Item = (&'a Arc<[u8]>, &'a Record)> + use<'a> {
        let limit = usize::try_from(get.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let (mut all, is_descending) =
            (self.range(&get.key, &get.range_end), get.sort_order() == SortOrder::Descend);
        std::iter::from_fn(move || if is_descending { all.next_back() } else { all.next() })
            .take(if get.count_only { 0 } else { limit })
    }

    fn holds(&self, compare: &PbCompare) -> bool {
        let holds = |record: &Record| {
            let order = match &compare.target_union {
                Some(PbTargetUnion::Version(version)) => record.version.cmp(version),
                Some(PbTargetUnion::CreateRevision(revision)) => record.created.cmp(revision),
                Some(PbTargetUnion::ModRevision(revision)) => record.modified.cmp(revision),
                // A missing key has no value to compare.
                Some(PbTargetUnion::Value(value)) if record.version > 0 => (*record.value).cmp(value),
                _ => return false,
            };
            match compare.result() {
                CompareOp::Equal => order == Ordering::Equal,
                CompareOp::NotEqual => order != Ordering::Equal,
                CompareOp::Greater => order == Ordering::Greater,
                CompareOp::Less => order == Ordering::Less,
            }
        };
        let mut records = self.range(&compare.key, &compare.range_end).peekable();
        if records.peek().is_none() {
            holds(&Record::default())
        } else {
            records.all(|(_, record)| holds(record))
        }
    }

    /// An upper bound on the bytes that these operations return.
    fn response_bound<'a>(&self, operations: impl Iterator<Item = &'a PbTxnOpRequest>) -> usize {
        let size = |(key, record): (&Arc<[u8]>, &Record)| record.size(key);
        // A later operation may also return what an earlier one has put.
        let (mut total, mut added) = (0, 0);
        for operation in operations {
            total += match operation {
                PbTxnOpRequest::RequestRange(get) if get.keys_only => {
                    added + self.selected(get).map(|(key, _)| OVERHEAD + key.len()).sum::<usize>()
                }
                PbTxnOpRequest::RequestRange(get) => added + self.selected(get).map(size).sum::<usize>(),
                PbTxnOpRequest::RequestPut(put) if put.prev_kv => self.range(&put.key, &[]).map(size).sum(),
                PbTxnOpRequest::RequestDeleteRange(delete) if delete.prev_kv => {
                    added + self.range(&delete.key, &delete.range_end).map(size).sum::<usize>()
                }
                _ => 0,
            };
            if let PbTxnOpRequest::RequestPut(put) = operation {
                added += OVERHEAD + put.key.len() + put.value.len();
            }
        }
        total
    }

    /// Executes a transaction, unless what it returns may exceed `budget` bytes. Reduces the budget by that amount.
    pub(crate) fn execute(
        &mut self,
        txn: &PbTxnRequest,
        budget: &mut usize,
    ) -> Result<PbTxnResponse, Refusal> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let operations = operations(if succeeded { &txn.success } else { &txn.failure });
        *budget =
            budget.checked_sub(self.response_bound(operations.clone())).ok_or(Refusal::ResponseTooLarge)?;
        // All changes of a transaction have the same revision.
        let next = self.changes + 1;
        let responses =
            operations.map(|operation| PbResponseOp { response: self.perform(operation, next) }).collect();
        Ok(PbTxnResponse { header: self.header(), succeeded, responses })
    }

    fn header(&self) -> Option<PbResponseHeader> {
        Some(PbResponseHeader { revision: self.revision(), ..PbResponseHeader::default() })
    }

    fn perform(&mut self, operation: &PbTxnOpRequest, changes: i64) -> Option<PbTxnOpResponse> {
        Some(match operation {
            PbTxnOpRequest::RequestRange(get) => {
                let kvs: Vec<_> =
                    self.selected(get).map(|(key, record)| record.to_proto(key, !get.keys_only)).collect();
                let count = self.range(&get.key, &get.range_end).count();
                let more = !get.count_only && count > kvs.len();
                PbTxnOpResponse::ResponseRange(PbRangeResponse {
                    header: self.header(),
                    kvs,
                    more,
                    count: count as i64,
                })
            }
            PbTxnOpRequest::RequestPut(put) => {
                self.changes = changes;
                let (previous, modified) = (self.remove(&put.key), self.revision());
                let (created, version) =
                    previous.as_ref().map_or((modified, 1), |old| (old.created, old.version + 1));
                let record = Record { created, modified, version, value: put.value[..].into() };
                self.bytes += record.size(&put.key);
                self.records.insert(put.key[..].into(), record);
                let prev_kv = previous.filter(|_| put.prev_kv).map(|old| old.to_proto(&put.key, true));
                PbTxnOpResponse::ResponsePut(PbPutResponse { header: self.header(), prev_kv })
            }
            PbTxnOpRequest::RequestDeleteRange(delete) => {
                let keys: Vec<_> =
                    self.range(&delete.key, &delete.range_end).map(|(key, _)| key.clone()).collect();
                let removed = keys.iter().filter_map(|key| Some((key, self.remove(key)?)));
                let prev_kvs =
                    removed.filter(|_| delete.prev_kv).map(|(key, old)| old.to_proto(key, true)).collect();
                if !keys.is_empty() {
                    self.changes = changes;
                }
                let (header, deleted) = (self.header(), keys.len() as i64);
                PbTxnOpResponse::ResponseDeleteRange(PbDeleteResponse { header, deleted, prev_kvs })
            }
            // Refused before it is proposed.
            PbTxnOpRequest::RequestTxn(_) => return None,
        })
    }

    fn remove(&mut self, key: &[u8]) -> Option<Record> {
        self.records.remove(key).inspect(|record| self.bytes -= record.size(key))
    }
}
