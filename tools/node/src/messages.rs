//! What nodes send to each other. postcard has no field names, so the order of fields and variants must never change.
//!
//! The encoding is that of release ea81978, which was built on an alpha of openraft. Two of its types have changed since.

use std::io;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::{Deserialize, Deserializer, Serialize};

use crate::Types;
use crate::consensus::LeaderRequest;

type LogId = Option<LogIdOf<Types>>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Append(AppendEntriesRequest<Types>),
    PreVote(#[serde(with = "VoteFields")] VoteRequest<Types>),
    Vote(#[serde(with = "VoteFields")] VoteRequest<Types>),
    TransferLeader(TransferLeaderRequest<Types>),
    /// One step of a snapshot that the leader sends.
    Transfer(Bytes),
    /// A request of the supervisor: a probe, or one step of a catch-up or a repair.
    Fetch(Bytes),
    /// Asks for a snapshot that covers more than the log does now. Only release ea81978 and `found` send it.
    TakeSnapshot,
    ForLeader(LeaderRequest),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "VoteRequest<Types>")]
struct VoteFields {
    vote: VoteOf<Types>,
    last_log_id: LogId,
    #[serde(deserialize_with = "none_if_incomplete")]
    leadership_transfer_from: Option<VoteOf<Types>>,
}

/// ea81978 has a flag here, which is encoded like the tag of an `Option`, and ignores what follows it. Its own request
/// does not say which leader allowed the transfer, and counts as an ordinary election.
fn none_if_incomplete<'de, D: Deserializer<'de>>(input: D) -> Result<Option<VoteOf<Types>>, D::Error> {
    Ok(Option::deserialize(input).unwrap_or(None))
}

/// The reply to [`Request::Append`]. It leaves out the log ids that the leader knows from its request.
#[derive(Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    PartialSuccess(LogId),
    Conflict,
    HigherVote(VoteOf<Types>),
}

impl AppendReply {
    /// `last` is the last log id of the request.
    pub(crate) fn new(result: AppendResult<Types>, last: LogId) -> Self {
        match result {
            Ok(accepted) if accepted == last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// `previous` and `last` are the log ids before and at the end of the request's entries.
    pub(crate) fn into_result(self, previous: LogId, last: LogId) -> io::Result<AppendResult<Types>> {
        Ok(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => {
                let log_id = previous.ok_or_else(|| io::Error::other("a conflict before the first entry"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}
