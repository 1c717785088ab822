//! Runs openraft 0.10's test suite case by case, on a real disk, with or without a restart before every call.

use std::collections::BTreeMap;
use std::convert::identity as refused;
use std::fmt::Debug;
use std::future::{Ready, ready};
use std::io;
use std::ops::{RangeBounds, RangeInclusive};

use openraft_0_10 as openraft;

use openraft::storage::{IOFlushed as Flushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{EntryOf, LogIdOf, NodeIdOf, NodeOf, VoteOf};
use openraft::{LogState, OptionalSend, RaftLogReader, RaftTypeConfig, StorageError};

use crate::outcome::Tally;
use crate::suite::{self, Builder, Held, Restarts, Subject, Tested, ask, run_cases};

/// A store of openraft 0.10.
pub trait Ten:
    Subject<
        Config: RaftTypeConfig<Term: From<u64>, NodeId: From<u64>, Node: Default, D: Debug, R: Debug>,
        Log: RaftLogStorage<Self::Config>,
        Machine: RaftStateMachine<Self::Config>,
    >
{
}

impl<S> Ten for S where
    S: Subject<
            Config: RaftTypeConfig<Term: From<u64>, NodeId: From<u64>, Node: Default, D: Debug, R: Debug>,
            Log: RaftLogStorage<S::Config>,
            Machine: RaftStateMachine<S::Config>,
        >
{
}

/// Names the membership type of a configuration, which 0.10.0-alpha.37 does not have as an associated type.
#[doc(hidden)]
pub trait HasMembership {
    /// The type.
    type Members;
}

#[expect(clippy::allow_attributes, reason = "the lint depends on the version of openraft")]
#[allow(dead_code, reason = "used only with 0.10.0-alpha.37")]
type MembershipOf<C> = openraft::Membership<NodeIdOf<C>, NodeOf<C>>;

const _: () = {
    // If openraft has a `MembershipOf`, this import shadows the one above.
    use openraft::type_config::alias::*;

    impl<C: RaftTypeConfig> HasMembership for C
    where
        DOf<C>: Sized,
    {
        type Members = MembershipOf<C>;
    }
};

/// openraft's suite builds a membership from a map of nodes.
pub(crate) type Members<C> = <C as HasMembership>::Members;
pub(crate) type Nodes<C> = BTreeMap<NodeIdOf<C>, NodeOf<C>>;

type Machines<S> = <S as Subject>::Machine;
type Configs<S> = <S as Subject>::Config;
type Entries<S> = Vec<EntryOf<Configs<S>>>;
type Refused = io::Error;

fn failed<C: RaftTypeConfig>(e: io::Error) -> StorageError<C> {
    StorageError::read(<C::ErrorSource as openraft::errors::ErrorSource>::from_error(&e))
}

impl<S: Ten> StoreBuilder<Configs<S>, Tested<S>, Machines<S>, Held<S>> for Builder<S> {
    async fn build(&self) -> Result<(Held<S>, Tested<S>, Machines<S>), StorageError<Configs<S>>> {
        self.make().await.map_err(failed)
    }
}

type Reader<S> = suite::Reader<S, <<S as Subject>::Log as RaftLogStorage<Configs<S>>>::LogReader>;

impl<S: Ten> RaftLogReader<Configs<S>> for Reader<S> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Entries<S>> {
        ask!(self, try_get_log_entries(range))
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Configs<S>>>> {
        ask!(self, read_vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Entries<S>> {
        ask!(self, limited_get_log_entries(start, end))
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogIdOf<Configs<S>>>,
    ) -> io::Result<Vec<LogIdOf<Configs<S>>>> {
        ask!(self, get_key_log_ids(range))
    }
}

impl<S: Ten> RaftLogStorage<Configs<S>> for Tested<S> {
    suite::storage_methods!();

    async fn truncate_after(&mut self, last: Option<LogIdOf<Configs<S>>>) -> io::Result<()> {
        self.log().await?.truncate_after(last).await
    }
}

type Cases<S> = Suite<Configs<S>, Tested<S>, Machines<S>, Builder<S>, Held<S>>;

/// Placeholders for the cases that 0.10.0-alpha.37 lacks. In later versions the suite's own methods take precedence.
#[expect(clippy::allow_attributes, reason = "the lint depends on the version of openraft")]
#[allow(dead_code, reason = "used only with 0.10.0-alpha.37")]
trait LaterCases<L, M> {
    fn get_initial_state_last_log_lt_sm_past_snapshot(_: L, _: M) -> Ready<io::Result<()>> {
        ready(Err(io::ErrorKind::Unsupported.into()))
    }

    fn get_initial_state_sm_lt_purged(_: L, _: M) -> Ready<io::Result<()>> {
        ready(Err(io::ErrorKind::Unsupported.into()))
    }
}

impl<S: Ten> LaterCases<Tested<S>, Machines<S>> for Cases<S> {}

/// Runs the suite without restarts.
#[deprecated(note = "use `run` with `Restarts::Never`")]
pub fn plain<S: Ten>(subject: S) -> Tally
where
    Members<S::Config>: From<Nodes<S::Config>>,
{
    run(subject, Restarts::Never)
}

/// Runs the suite with a restart before every call.
#[deprecated(note = "use `run` with `Restarts::EveryCall`")]
pub fn reopened<S: Ten>(subject: S) -> Tally
where
    Members<S::Config>: From<Nodes<S::Config>>,
{
    run(subject, Restarts::EveryCall)
}

/// Runs the suite; each case gets a store of its own.
pub fn run<S: Ten>(subject: S, restarts: Restarts) -> Tally
where
    Members<S::Config>: From<Nodes<S::Config>>,
{
    let builder = Builder { subject, restarts };
    run_cases!(builder, Cases<S>:
        get_initial_state_membership_from_empty_log_and_sm,
        get_initial_state_membership_from_sm_inlog_is_smaller,
        get_initial_state_membership_from_log_insm_is_smaller,
        get_initial_state_last_log_lt_sm_past_snapshot,
        get_initial_state_sm_lt_purged,
        get_initial_state_inverted_log_order,
        get_initial_state_conflict_at_same_index,
        leader_bounded_stream,
        entries_stream,
        log_reader_reads_new_entries,
        delete_logs_after_11,
        delete_logs_after_5,
        delete_logs_after_0,
        delete_logs_after_none,
        snapshot_meta_optional,
    )
}
