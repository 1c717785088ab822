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

/// Runs a case with Tokio's clock paused, so that sleeps return immediately.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(future)
}

/// Whether a case is openraft's own, and not the placeholder for one that this version lacks.
pub(crate) fn exists<L, M, F: 'static>(_case: impl Fn(L, M) -> F) -> bool {
    TypeId::of::<F>() != TypeId::of::<Ready<io::Result<()>>>()
}

/// Runs every named case of a suite, and `transfer_snapshot`, which makes its stores itself.
macro_rules! run_cases {
    ($builder:ident, $suite:ty: $($case:ident),* $(,)?) => {{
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
