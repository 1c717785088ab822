//! The methods of etcd's v3 API. Range, Put and DeleteRange are transactions with one operation.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

use etcd_client::SortTarget;
use etcd_client::proto::*;
use hyper::{Request, Response};
use openraft::vote::RaftLeaderId;
use prost::Message;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use crate::consensus::{self, Batcher, Failure, LeaderRequest};
use crate::kv::operations;
use crate::machine::MAX_RESPONSE_BYTES;
use crate::members::{self, Change};
use crate::settings::is_address;
use crate::{Node, Refusal};

/// etcd's default limit for each part of a transaction.
const MAX_OPERATIONS: usize = 128;

#[derive(Clone, Copy)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Status,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
}

/// Asked just before a read builds its response.
type MayRespond<'a> = &'a (dyn Fn() -> Result<(), Refusal> + Sync);

pub(crate) struct Service {
    node: Arc<Node>,
    batcher: Batcher,
}

impl Service {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { batcher: Batcher::start(&node), node }
    }

    pub(crate) fn metrics(&self) -> String {
        self.node.telemetry.render()
    }

    /// Whether a linearizable read succeeds.
    pub(crate) async fn can_read(&self) -> bool {
        self.node.observe(|raft| self.node.live_leader(raft)).flatten().is_some()
            && self.batcher.read_barrier().await.is_ok()
    }

    pub(crate) fn method(path: &str) -> Result<Method, Status> {
        Ok(match path.strip_prefix("/etcdserverpb.").unwrap_or_default() {
            "KV/Range" => Method::Range,
            "KV/Put" => Method::Put,
            "KV/DeleteRange" => Method::DeleteRange,
            "KV/Txn" => Method::Txn,
            "Maintenance/Status" => Method::Status,
            "Cluster/MemberList" => Method::MemberList,
            "Cluster/MemberAdd" => Method::MemberAdd,
            "Cluster/MemberRemove" => Method::MemberRemove,
            "Cluster/MemberUpdate" => Method::MemberUpdate,
            _ => return Err(unsupported("this method")),
        })
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        request: Request<Body>,
        may: MayRespond<'_>,
    ) -> Response<Body> {
        // Runs one operation as a transaction, and takes its response out again.
        macro_rules! alone {
            ($request:ident, $response:ident) => {
                unary(request, |operation| async move {
                    let success = vec![PbTxnRequestOp { request: Some(PbTxnOpRequest::$request(operation)) }];
                    let mut txn = self.txn(PbTxnRequest { success, ..PbTxnRequest::default() }, may).await?;
                    match txn.responses.pop().and_then(|operation| operation.response) {
                        Some(PbTxnOpResponse::$response(mut response)) => {
                            response.header = txn.header;
                            Ok(response)
                        }
                        _ => Err(Failure::Unknown.into()),
                    }
                })
                .await
            };
        }
        match method {
            Method::Range => alone!(RequestRange, ResponseRange),
            Method::Put => alone!(RequestPut, ResponsePut),
            Method::DeleteRange => alone!(RequestDeleteRange, ResponseDeleteRange),
            Method::Txn => unary(request, |txn| self.txn(txn, may)).await,
            Method::Status => unary(request, |_: PbStatusRequest| async { self.status() }).await,
            Method::MemberList => unary(request, |list| self.list_members(list)).await,
            Method::MemberAdd => unary(request, |add| self.add_member(add)).await,
            Method::MemberRemove => unary(request, |remove| self.remove_member(remove)).await,
            Method::MemberUpdate => unary(request, |update| self.update_member(update)).await,
        }
    }

    async fn txn(&self, mut txn: PbTxnRequest, may_respond: MayRespond<'_>) -> Result<PbTxnResponse, Status> {
        txn.compare.iter_mut().try_for_each(normalize)?;
        check(&txn)?;
        let mut all = operations(&txn.success).chain(operations(&txn.failure));
        let has_put = all.clone().any(|operation| matches!(operation, PbTxnOpRequest::RequestPut(_)));
        let mut response = if all.all(|operation| matches!(operation, PbTxnOpRequest::RequestRange(_))) {
            let index = self.batcher.read_barrier().await?;
            may_respond()?;
            let mut state = self.node.machine.state();
            // The state is behind again while it is reloaded from a snapshot.
            state.meta.last_log_id.filter(|applied| applied.index >= index).ok_or(Refusal::NoLeader)?;
            state.map.execute(&txn, &mut { MAX_RESPONSE_BYTES })?
        } else if has_put && self.node.machine.state().map.bytes() >= self.node.settings.quota_bytes {
            return Err(Refusal::Quota.into());
        } else {
            let encoded = self.batcher.write(txn.encode_to_vec().into(), !has_put).await?;
            PbTxnResponse::decode(encoded).map_err(|_| Failure::Unknown)?
        };
        response.header = self.header(response.header.map(|header| header.revision));
        Ok(response)
    }

    fn header(&self, revision: Option<i64>) -> Option<PbResponseHeader> {
        let revision = revision.unwrap_or_else(|| self.node.machine.state().map.revision());
        // Unlike `current_term`, the vote is reported only once it is durable.
        let raft_term = self.node.observe(|raft| raft.vote.leader_id().term()).unwrap_or(0);
        Some(PbResponseHeader {
            cluster_id: self.node.settings.cluster,
            member_id: self.node.settings.id,
            revision,
            raft_term,
        })
    }

    fn status(&self) -> Result<PbStatusResponse, Status> {
        let (header, bytes) = (self.header(None), self.node.machine.state().map.bytes() as i64);
        let status = self.node.observe(|raft| PbStatusResponse {
            header,
            version: env!("CARGO_PKG_VERSION").into(),
            db_size: bytes,
            db_size_in_use: bytes,
            leader: self.node.live_leader(raft).unwrap_or(0),
            raft_index: raft.local_committed.map_or(0, |id| id.index),
            raft_term: raft.vote.leader_id().term(),
            raft_applied_index: raft.last_applied.map_or(0, |id| id.index),
            is_learner: raft.membership_config.membership().voter_ids().all(|id| id != raft.id),
            ..PbStatusResponse::default()
        });
        let why = || self.node.supervisor.status().waiting.map(|why| format!(": {why}")).unwrap_or_default();
        status.ok_or_else(|| {
            Status::unavailable(format!("the node is starting, catching up or repairing its store{}", why()))
        })
    }

    /// The members as this node has applied them.
    fn members(&self) -> Vec<PbMember> {
        let state = self.node.machine.state();
        let (stored, url) = (&state.meta.last_membership, |address: &String| format!("http://{address}"));
        let own = members::client_address(&self.node, &state);
        let client_address =
            |id| if id == self.node.settings.id { own.as_ref() } else { state.client_addresses.get(&id) };
        let member = |(&id, node): (&u64, &openraft::BasicNode)| PbMember {
            id,
            name: format!("{id:x}"),
            peer_ur_ls: vec![url(&node.addr)],
            client_ur_ls: Vec::from_iter(client_address(id).map(url)),
            is_learner: stored.voter_ids().all(|voter| voter != id),
        };
        stored.nodes().map(member).collect()
    }

    async fn list_members(&self, list: PbMemberListRequest) -> Result<PbMemberListResponse, Status> {
        if list.linearizable {
            self.batcher.read_barrier().await?;
        }
        Ok(PbMemberListResponse { header: self.header(None), members: self.members() })
    }

    async fn change_members(&self, change: Change) -> Result<Vec<PbMember>, Status> {
        let deadline = Instant::now() + consensus::TIMEOUT;
        let is_leaving = matches!(change, Change::Remove(id) if id == self.node.settings.id);
        let (index, _) =
            consensus::ask_leader(&self.node, LeaderRequest::ChangeMembers(change), deadline).await?;
        // The change is committed, so this only makes the list current. A removed node may never apply it.
        if !is_leaving {
            drop(consensus::applied(&self.node, index, deadline).await);
        }
        Ok(self.members())
    }

    async fn add_member(&self, add: PbMemberAddRequest) -> Result<PbMemberAddResponse, Status> {
        if add.is_learner {
            return Err(unsupported("a permanent learner"));
        }
        let address = peer_address(&add.peer_ur_ls)?;
        // An id must never be used twice.
        let id = fastrand::u64(1 << 32..);
        let members = self.change_members(Change::Add(id, address)).await?;
        let member = PbMember { id, peer_ur_ls: add.peer_ur_ls, is_learner: true, ..PbMember::default() };
        Ok(PbMemberAddResponse { header: self.header(None), member: Some(member), members })
    }

    async fn remove_member(&self, remove: PbMemberRemoveRequest) -> Result<PbMemberRemoveResponse, Status> {
        let members = self.change_members(Change::Remove(remove.id)).await?;
        Ok(PbMemberRemoveResponse { header: self.header(None), members })
    }

    async fn update_member(&self, update: PbMemberUpdateRequest) -> Result<PbMemberUpdateResponse, Status> {
        let members =
            self.change_members(Change::Update(update.id, peer_address(&update.peer_ur_ls)?)).await?;
        Ok(PbMemberUpdateResponse { header: self.header(None), members })
    }
}

fn peer_address(urls: &[String]) -> Result<String, Status> {
    let address = match urls {
        [url] => url.strip_prefix("http://").filter(|address| is_address(address)),
        _ => None,
    };
    address.map(str::to_owned).ok_or_else(|| invalid("give one peer URL, as http://HOST:PORT"))
}

/// Decodes a request, and encodes what `method` returns.
async fn unary<In, Out, F>(request: Request<Body>, method: impl Fn(In) -> F) -> Response<Body>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Out, Status>>,
{
    let service = tower::service_fn(|request: tonic::Request<In>| {
        futures_util::TryFutureExt::map_ok(method(request.into_inner()), tonic::Response::new)
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
}

fn unsupported(what: &str) -> Status {
    metrics::counter!("unimplemented_requests").increment(1);
    Status::unimplemented(format!("seawall-node does not support {what}"))
}

fn invalid(message: &str) -> Status {
    Status::new(Refusal::Malformed.count().0, message)
}

/// etcd compares the field that `target` selects, with zero if the value is for another field. The map looks only at the value.
fn normalize(compare: &mut PbCompare) -> Result<(), Status> {
    use PbTargetUnion::{CreateRevision, ModRevision, Value, Version};
    if compare.key.is_empty() {
        return Err(invalid("etcdserver: key is not provided"));
    }
    let zeros = [Version(0), CreateRevision(0), ModRevision(0), Value(Vec::new())];
    let zero = usize::try_from(compare.target).ok().and_then(|target| zeros.into_iter().nth(target));
    let zero = zero.ok_or_else(|| unsupported("this comparison"))?;
    let given = compare.target_union.take().filter(|given| discriminant(given) == discriminant(&zero));
    compare.target_union = Some(given.unwrap_or(zero));
    Ok(())
}

/// Refuses what is invalid for etcd, and every option that would otherwise be ignored.
fn check(txn: &PbTxnRequest) -> Result<(), Status> {
    if [txn.compare.len(), txn.success.len(), txn.failure.len()].iter().any(|count| *count > MAX_OPERATIONS) {
        return Err(invalid("etcdserver: too many operations in txn request"));
    }
    for branch in [&txn.success, &txn.failure] {
        let mut put_keys = BTreeSet::new();
        let is_deleted = |key: &Vec<u8>| {
            operations(branch).any(|operation| match operation {
                PbTxnOpRequest::RequestDeleteRange(it) if it.range_end.is_empty() => *key == it.key,
                PbTxnOpRequest::RequestDeleteRange(it) => (&it.key..&it.range_end).contains(&key),
                _ => false,
            })
        };
        for operation in branch {
            let key = match &operation.request {
                Some(PbTxnOpRequest::RequestRange(get)) => check_range(get).map(|()| &get.key)?,
                Some(PbTxnOpRequest::RequestPut(put))
                    if put.lease != 0 || put.ignore_value || put.ignore_lease =>
                {
                    return Err(unsupported("leases or ignore_value"));
                }
                Some(PbTxnOpRequest::RequestPut(put))
                    if !put_keys.insert(&put.key) || is_deleted(&put.key) =>
                {
                    return Err(invalid("etcdserver: duplicate key given in txn request"));
                }
                Some(PbTxnOpRequest::RequestPut(put)) => &put.key,
                Some(PbTxnOpRequest::RequestDeleteRange(delete)) => &delete.key,
                _ => return Err(unsupported("nested transactions")),
            };
            if key.is_empty() {
                return Err(invalid("etcdserver: key is not provided"));
            }
        }
    }
    Ok(())
}

fn check_range(get: &PbRangeRequest) -> Result<(), Status> {
    let filters =
        [get.min_mod_revision, get.max_mod_revision, get.min_create_revision, get.max_create_revision];
    if get.revision > 0 || filters != [0; 4] {
        return Err(unsupported("old revisions or revision filters"));
    }
    if get.sort_target() == SortTarget::Key {
        Ok(())
    } else {
        Err(unsupported("sorting by anything but the key"))
    }
}
