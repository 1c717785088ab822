//! Runs openraft 0.9's test suite case by case, on a real disk, with or without a restart before every call.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft_0_9 as openraft;

use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{
    LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig, StorageError, StorageIOError, Vote,
};

use crate::outcome::Tally;
use crate::suite::{self, Builder, Held, Restarts, Subject, Tested, run_cases};

/// A store of openraft 0.9.
pub trait Nine:
    Subject<
        Config: RaftTypeConfig<NodeId = u64, D: Debug, R: Debug>,
        Log: RaftLogStorage<Self::Config>,
        Machine: RaftStateMachine<Self::Config>,
    >
{
}

impl<S> Nine for S where
    S: Subject<
            Config: RaftTypeConfig<NodeId = u64, D: Debug, R: Debug>,
            Log: RaftLogStorage<S::Config>,
            Machine: RaftStateMachine<S::Config>,
        >
{
}

type Machines<S> = <S as Subject>::Machine;
type Configs<S> = <S as Subject>::Config;
type Entries<S> = Vec<<Configs<S> as RaftTypeConfig>::Entry>;
type Refused = StorageError<u64>;

fn failed(e: io::Error) -> Refused {
    StorageIOError::read(&e).into()
}

impl<S: Nine> StoreBuilder<Configs<S>, Tested<S>, Machines<S>, Held<S>> for Builder<S> {
    async fn build(&self) -> Result<(Held<S>, Tested<S>, Machines<S>), Refused> {
        self.make().await.map_err(failed)
    }
}

type Reader<S> = suite::Reader<S, <<S as Subject>::Log as RaftLogStorage<Configs<S>>>::LogReader>;

impl<S: Nine> RaftLogReader<Configs<S>> for Tested<S> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Entries<S>, Refused> {
        let mut log = self.log().await.map_err(failed)?;
        log.get_log_reader().await.try_get_log_entries(range).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Entries<S>, Refused> {
        let mut log = self.log().await.map_err(failed)?;
        log.get_log_reader().await.limited_get_log_entries(start, end).await
    }
}

impl<S: Nine> RaftLogReader<Configs<S>> for Reader<S> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Entries<S>, Refused> {
        match self {
            Self::Own(reader) => reader.try_get_log_entries(range).await,
            Self::Anew(tested) => tested.try_get_log_entries(range).await,
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Entries<S>, Refused> {
        match self {
            Self::Own(reader) => reader.limited_get_log_entries(start, end).await,
            Self::Anew(tested) => tested.limited_get_log_entries(start, end).await,
        }
    }
}

impl<S: Nine> RaftLogStorage<Configs<S>> for Tested<S> {
    type LogReader = Reader<S>;

    async fn get_log_state(&mut self) -> Result<LogState<Configs<S>>, Refused> {
        self.log().await.map_err(failed)?.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Reader<S> {
        if self.restarts == Restarts::EveryCall {
            return Reader::Anew(self.clone());
        }
        // A store that does not open fails the call that reads.
        match self.log().await {
            Ok(mut log) => Reader::Own(log.get_log_reader().await),
            Err(_) => Reader::Anew(self.clone()),
        }
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), Refused> {
        self.log().await.map_err(failed)?.save_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, Refused> {
        self.log().await.map_err(failed)?.read_vote().await
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), Refused> {
        self.log().await.map_err(failed)?.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, Refused> {
        self.log().await.map_err(failed)?.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Configs<S>>) -> Result<(), Refused>
    where
        I: IntoIterator<Item = <Configs<S> as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.log().await.map_err(failed)?.append(entries, callback).await
    }

    async fn truncate(&mut self, id: LogId<u64>) -> Result<(), Refused> {
        self.log().await.map_err(failed)?.truncate(id).await
    }

    async fn purge(&mut self, id: LogId<u64>) -> Result<(), Refused> {
        self.log().await.map_err(failed)?.purge(id).await
    }
}

type Cases<S> = Suite<Configs<S>, Tested<S>, Machines<S>, Builder<S>, Held<S>>;

/// Runs the suite without restarts.
#[deprecated(note = "use `run` with `Restarts::Never`")]
pub fn plain<S: Nine>(subject: S) -> Tally {
    run(subject, Restarts::Never)
}

/// Runs the suite with a restart before every call.
#[deprecated(note = "use `run` with `Restarts::EveryCall`")]
pub fn reopened<S: Nine>(subject: S) -> Tally {
    run(subject, Restarts::EveryCall)
}

/// Runs the suite; each case gets a store of its own.
pub fn run<S: Nine>(subject: S, restarts: Restarts) -> Tally {
    let builder = Builder { subject, restarts };
    run_cases!(builder, Cases<S>:
        last_membership_in_log_initial,
        last_membership_in_log,
        last_membership_in_log_multi_step,
        get_membership_initial,
        get_membership_from_log_and_empty_sm,
        get_membership_from_empty_log_and_sm,
        get_membership_from_log_le_sm_last_applied,
        get_membership_from_log_gt_sm_last_applied_1,
        get_membership_from_log_gt_sm_last_applied_2,
        get_initial_state_without_init,
        get_initial_state_membership_from_log_and_sm,
        get_initial_state_with_state,
        get_initial_state_last_log_gt_sm,
        get_initial_state_last_log_lt_sm,
        get_initial_state_log_ids,
        get_initial_state_re_apply_committed,
        save_vote,
        get_log_entries,
        limited_get_log_entries,
        try_get_log_entry,
        initial_logs,
        get_log_state,
        get_log_id,
        last_id_in_log,
        last_applied_state,
        purge_logs_upto_0,
        purge_logs_upto_5,
        purge_logs_upto_20,
        delete_logs_since_11,
        delete_logs_since_0,
        append_to_log,
        snapshot_meta,
        apply_single,
        apply_multiple,
    )
}
