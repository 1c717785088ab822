//! Type configurations with other node ids and entries than openraft's defaults.

use std::fmt;

use openraft_0_10::entry::{RaftEntry, RaftPayload};
use openraft_0_10::type_config::alias::{CommittedLeaderIdOf, LogIdOf};
use openraft_0_10::vote::leader_id_std;
use openraft_0_10::{BasicNode, EntryPayload, Membership};
use serde::{Deserialize, Serialize};

/// A string that is too long for the engine's leader tag. openraft's suite needs `From<u64>`, which `String` lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Name(String);

impl From<u64> for Name {
    fn from(number: u64) -> Self {
        Self(format!("node-{number:04}.raft.cluster.example:7000"))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Uuid(uuid::Uuid);

impl From<u64> for Uuid {
    fn from(number: u64) -> Self {
        Self(uuid::Uuid::from_u64_pair(number, !number))
    }
}

openraft_0_10::declare_raft_types!(pub(crate) Named: D = String, R = (), NodeId = Name);

openraft_0_10::declare_raft_types!(
    pub(crate) Own: D = String, R = (), NodeId = Uuid, LeaderId = leader_id_std::LeaderId<u64, Uuid>, Entry = OwnEntry
);

/// An entry with a field that only the whole entry has.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OwnEntry {
    id: LogIdOf<Own>,
    payload: EntryPayload<String, Membership<Uuid, BasicNode>>,
    pub(crate) trace: u32,
}

impl RaftEntry for OwnEntry {
    type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
    type Payload = EntryPayload<String, Membership<Uuid, BasicNode>>;

    fn new(id: LogIdOf<Own>, payload: Self::Payload) -> Self {
        Self { id, payload, trace: 0 }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderIdOf<Own>, u64) {
        (self.id.committed_leader_id(), self.id.index())
    }

    fn get_membership(&self) -> Option<Membership<Uuid, BasicNode>> {
        self.payload.get_membership()
    }
}

/// UUIDs and a custom entry for openraft 0.9.
pub(crate) mod nine {
    use openraft_0_9::entry::{FromAppData, RaftEntry, RaftPayload};
    use openraft_0_9::{BasicNode, LogId, Membership, RaftLogId};
    use serde::{Deserialize, Serialize};

    use super::Uuid;

    openraft_0_9::declare_raft_types!(
        pub(crate) Own: D = String, R = (), NodeId = Uuid, Entry = OwnEntry, SnapshotData = std::io::Cursor<Vec<u8>>
    );

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    pub(crate) struct OwnEntry {
        pub(crate) id: LogId<Uuid>,
        pub(crate) command: Option<String>,
        pub(crate) members: Option<Membership<Uuid, BasicNode>>,
    }

    impl RaftPayload<Uuid, BasicNode> for OwnEntry {
        fn is_blank(&self) -> bool {
            self.command.is_none() && self.members.is_none()
        }

        fn get_membership(&self) -> Option<&Membership<Uuid, BasicNode>> {
            self.members.as_ref()
        }
    }

    impl RaftLogId<Uuid> for OwnEntry {
        fn get_log_id(&self) -> &LogId<Uuid> {
            &self.id
        }

        fn set_log_id(&mut self, id: &LogId<Uuid>) {
            self.id = *id;
        }
    }

    impl RaftEntry<Uuid, BasicNode> for OwnEntry {
        fn new_blank(id: LogId<Uuid>) -> Self {
            Self { id, ..Self::default() }
        }

        fn new_membership(id: LogId<Uuid>, members: Membership<Uuid, BasicNode>) -> Self {
            Self { id, command: None, members: Some(members) }
        }
    }

    impl FromAppData<String> for OwnEntry {
        fn from_app_data(command: String) -> Self {
            Self { command: Some(command), ..Self::default() }
        }
    }
}

macro_rules! display_as_debug {
    ($($type:ty),*) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self, f)
            }
        }
    )*};
}
display_as_debug!(Name, Uuid, OwnEntry, nine::OwnEntry);
