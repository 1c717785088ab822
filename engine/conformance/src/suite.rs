//! Runs openraft's test suite on a store on a real disk, independently of the openraft version.
//!
//! The store either stays open, or is reopened before every call, which the suite itself never does.

use std::any::TypeId;
use std::future::{Future, Ready};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

/// A store under test, in a directory.
pub trait Subject: Clone + Send + Sync + 'static {
    /// Its openraft type configuration.
    type Config: 'static;
    /// Its log.
    type Log: Send + Sync + 'static;
    /// The state machine that it is used with.
    type Machine: Send + Sync + 'static;
    /// Whatever else keeps the store open. It is closed after the log has been dropped.
    type Open: Send + Sync + 'static;

    /// Opens the store in a directory, creating it if it is missing.
    fn open(
        &self,
        dir: &Path,
    ) -> impl Future<Output = io::Result<(Self::Open, Self::Log, Self::Machine)>> + Send;

    /// Closes the store cleanly.
    fn close(&self, open: Self::Open) -> impl Future<Output = io::Result<()>> + Send;
}

/// When the store under test is closed and reopened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restarts {
    /// It stays open, as in the suites themselves.
    Never,
    /// Before every call of the log.
    EveryCall,
}

/// Makes a store for each case.
pub(crate) struct Builder<S> {
    pub(crate) subject: S,
    pub(crate) restarts: Restarts,
}

/// What a case holds until it ends.
pub(crate) type Held<S> = (TempDir, <S as Subject>::Open);

impl<S: Subject> Builder<S> {
    pub(crate) async fn make(&self) -> io::Result<(Held<S>, Tested<S>, S::Machine)> {
        let dir = tempfile::tempdir()?;
        // The state machine's store stays open, because the suite does not expect it to restart.
        let (open, _, machine) = self.subject.open(&dir.path().join("machine")).await?;
        let (subject, path) = (self.subject.clone(), dir.path().join("log"));
        let log = Tested { subject, dir: path, restarts: self.restarts, current: Arc::default() };
        Ok(((dir, open), log, machine))
    }
}

/// An open log, and what keeps it open.
type Current<S> = (<S as Subject>::Log, <S as Subject>::Open);

/// The log under test. Its store is opened on the first call, or reopened on every call.
#[derive(Clone)]
pub(crate) struct Tested<S: Subject> {
    subject: S,
    dir: PathBuf,
    pub(crate) restarts: Restarts,
    current: Arc<Mutex<Option<Current<S>>>>,
}

impl<S: Subject> Tested<S> {
    /// The open log, for one call.
    pub(crate) async fn log(&self) -> io::Result<MappedMutexGuard<'_, S::Log>> {
        let mut current = self.current.lock().await;
        if let Some((log, open)) = current.take_if(|_| self.restarts == Restarts::EveryCall) {
            drop(log);
            self.subject.close(open).await?;
        }
        if current.is_none() {
            let (open, log, machine) = self.subject.open(&self.dir).await?;
            drop(machine);
            *current = Some((log, open));
        }
        Ok(MutexGuard::map(current, |current| &mut current.as_mut().expect("just opened").0))
    }
}

/// A reader of the log under test: the log's own, or one that is recreated for every call.
pub(crate) enum Reader<S: Subject, R> {
    Own(R),
    Anew(Tested<S>),
}

/// Asks the log's own reader, or one that is made for this call.
macro_rules! ask {
    ($reader:expr, $call:ident($($argument:expr),*)) => {
        match $reader {
            Reader::Own(reader) => reader.$call($($argument),*).await,
            Reader::Anew(tested) => {
                let mut log = tested.log().await.map_err(refused)?;
                log.get_log_reader().await.$call($($argument),*).await
            }
        }
    };
}
pub(crate) use ask;

/// The methods of `RaftLogStorage` for [`Tested`] that both versions have. The calling module supplies its version's types,
/// and `refused`, which converts an `io::Error` to its storage error `Refused`.
macro_rules! storage_methods {
    () => {
        type LogReader = Reader<S>;

        async fn get_log_state(&mut self) -> Result<LogState<Configs<S>>, Refused> {
            self.log().await.map_err(refused)?.get_log_state().await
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

        async fn save_vote(&mut self, vote: &VoteOf<Configs<S>>) -> Result<(), Refused> {
            self.log().await.map_err(refused)?.save_vote(vote).await
        }

        async fn save_committed(&mut self, committed: Option<LogIdOf<Configs<S>>>) -> Result<(), Refused> {
            self.log().await.map_err(refused)?.save_committed(committed).await
        }

        async fn read_committed(&mut self) -> Result<Option<LogIdOf<Configs<S>>>, Refused> {
            self.log().await.map_err(refused)?.read_committed().await
        }

        async fn append<I>(&mut self, entries: I, callback: Flushed<Configs<S>>) -> Result<(), Refused>
        where
            I: IntoIterator<Item = EntryOf<Configs<S>>> + OptionalSend,
            I::IntoIter: OptionalSend,
        {
            self.log().await.map_err(refused)?.append(entries, callback).await
        }

        async fn purge(&mut self, id: LogIdOf<Configs<S>>) -> Result<(), Refused> {
            self.log().await.map_err(refused)?.purge(id).await
        }
    };
}
pub(crate) use storage_methods;

/// Runs a case with Tokio's clock paused, so that sleeps return immediately.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(future)
}

/// Whether a case is openraft's own, and not the placeholder for one that this version lacks.
pub(crate) fn exists<L, M, F: 'static>(_case: impl Fn(L, M) -> F) -> bool {
    TypeId::of::<F>() != TypeId::of::<Ready<io::Result<()>>>()
}

/// Runs the cases that both versions of the suite have, the named ones, and `transfer_snapshot`, which makes its own stores.
macro_rules! run_cases {
    ($builder:ident, $suite:ty: $($case:ident,)*) => {
        run_cases!(@all $builder, $suite:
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
            append_to_log,
            snapshot_meta,
            apply_single,
            apply_multiple,
            $($case,)*
        )
    };
    (@all $builder:ident, $suite:ty: $($case:ident,)*) => {{
        let mut tally = $crate::outcome::Tally::default();
        $(if $crate::suite::exists(<$suite>::$case) { tally.run(stringify!($case), || {
            $crate::suite::block_on(async {
                let (held, log, machine) = $builder.make().await.map_err(|e| e.to_string())?;
                let result = <$suite>::$case(log, machine).await.map_err(|e| e.to_string());
                drop(held);
                Ok(result?)
            })
        }); })*
        tally.run("transfer_snapshot", || {
            let suite = <$suite>::transfer_snapshot(&$builder);
            Ok($crate::suite::block_on(suite).map_err(|e| e.to_string())?)
        });
        tally
    }};
}
pub(crate) use run_cases;
