//! Runs openraft 0.9's test suite case by case, on a real disk, with or without a restart before every call.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft_0_9 as openraft;

use openraft::storage::{LogFlushed as Flushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{
    LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig, StorageError, StorageIOError, Vote,
};

use crate::outcome::Tally;
use crate::suite::{self, Builder, Held, Restarts, Subject, Tested, ask, run_cases};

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
type EntryOf<C> = <C as RaftTypeConfig>::Entry;
type LogIdOf<C> = LogId<<C as RaftTypeConfig>::NodeId>;
type VoteOf<C> = Vote<<C as RaftTypeConfig>::NodeId>;
type Entries<S> = Vec<EntryOf<Configs<S>>>;
type Refused = StorageError<u64>;

fn refused(e: io::Error) -> Refused {
    StorageIOError::read(&e).into()
}

impl<S: Nine> StoreBuilder<Configs<S>, Tested<S>, Machines<S>, Held<S>> for Builder<S> {
    async fn build(&self) -> Result<(Held<S>, Tested<S>, Machines<S>), Refused> {
        self.make().await.map_err(refused)
    }
}

type Reader<S> = suite::Reader<S, <<S as Subject>::Log as RaftLogStorage<Configs<S>>>::LogReader>;

impl<S: Nine> RaftLogReader<Configs<S>> for Tested<S> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Entries<S>, Refused> {
        let mut log = self.log().await.map_err(refused)?;
        log.get_log_reader().await.try_get_log_entries(range).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Entries<S>, Refused> {
        let mut log = self.log().await.map_err(refused)?;
        log.get_log_reader().await.limited_get_log_entries(start, end).await
    }
}

impl<S: Nine> RaftLogReader<Configs<S>> for Reader<S> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Entries<S>, Refused> {
        ask!(self, try_get_log_entries(range))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Entries<S>, Refused> {
        ask!(self, limited_get_log_entries(start, end))
    }
}

impl<S: Nine> RaftLogStorage<Configs<S>> for Tested<S> {
    suite::storage_methods!();

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, Refused> {
        self.log().await.map_err(refused)?.read_vote().await
    }

    async fn truncate(&mut self, id: LogId<u64>) -> Result<(), Refused> {
        self.log().await.map_err(refused)?.truncate(id).await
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
        get_initial_state_membership_from_log_and_sm,
        delete_logs_since_11,
        delete_logs_since_0,
    )
}
