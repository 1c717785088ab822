//! Names for the types of openraft that changed after 0.10.0-alpha.37.
//!
//! `cfg` cannot test a dependency's version. Each block therefore gives the alpha's type the name that it has now. If openraft
//! has a type of that name, the glob import in the inner block shadows the alias.
#![allow(dead_code, deprecated, unused_imports, reason = "each version of openraft uses only a part")]

use std::collections::BTreeMap;

use openraft_0_10::RaftTypeConfig;

use super::types::Of;

pub trait Initial {
    type Members;
}

pub trait Single {
    type Reply;
}

pub trait Streamed {
    type Reply;
}

const _: () = {
    type AppendResult<C> = openraft_0_10::raft::AppendEntriesResponse<C>;
    const _: () = {
        use openraft_0_10::raft::*;
        impl<C: RaftTypeConfig> Single for Of<C> {
            type Reply = AppendResult<C>;
        }
    };
};

const _: () = {
    type AppendResult<C> = openraft_0_10::raft::StreamAppendResult<C>;
    const _: () = {
        use openraft_0_10::raft::*;
        impl<C: RaftTypeConfig> Streamed for Of<C> {
            type Reply = AppendResult<C>;
        }
    };
};

const _: () = {
    type MembershipOf<C> = BTreeMap<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;
    const _: () = {
        use openraft_0_10::type_config::alias::*;
        impl<C: RaftTypeConfig> Initial for Of<C> {
            type Members = MembershipOf<C>;
        }
    };
};

/// What `Raft::initialize` converts its argument to.
pub(super) type InitialMembers<C> = <Of<C> as Initial>::Members;
/// The reply of `append_entries`.
pub(super) type AppendReply<C> = <Of<C> as Single>::Reply;
/// An item of `stream_append`.
pub(super) type StreamReply<C> = <Of<C> as Streamed>::Reply;
