//! Resolves the peers' names in the background.
//!
//! Raft gives up on a call sooner than a slow resolver answers. So a connection uses the last answer, and a lookup goes on
//! after its caller has been cancelled.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;

use tokio::sync::watch;

use crate::lock;

/// `None` until the first lookup has ended.
type Answer = Option<Result<Vec<SocketAddr>, String>>;

/// The channel of a name is open while a lookup is in progress.
#[derive(Default)]
pub(super) struct Names(Mutex<HashMap<String, watch::Receiver<Answer>>>);

impl Names {
    /// Returns the last answer, and starts `lookup` for the next call unless one is in progress.
    pub(super) async fn resolve<I: Iterator<Item = SocketAddr>>(
        &self,
        name: &str,
        lookup: impl Future<Output = io::Result<I>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut answer = {
            let mut names = lock(&self.0);
            let known = names.get(name);
            if known.is_none_or(|answer| answer.has_changed().is_err()) {
                let last = known.and_then(|answer| answer.borrow().clone()).filter(Result::is_ok);
                let (sender, answer) = watch::channel(last.clone());
                tokio::spawn(async move {
                    let found = lookup.await.map(Vec::from_iter).map_err(|e| e.to_string());
                    if found.is_ok() || last.is_none() {
                        sender.send_replace(Some(found));
                    }
                });
                names.insert(name.to_owned(), answer);
            }
            names[name].clone()
        };
        let answer = answer.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
        answer
            .unwrap_or(Ok(Vec::new()))
            .map_err(|why| io::Error::other(format!("cannot resolve {name}: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::iter::{Once, once};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_lookup_outlives_its_caller_and_a_later_one_delays_nobody() {
        let names = Names::default();
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        assert!(names.resolve("peer", ready(Ok(once(old)))).now_or_never().is_none());
        tokio::task::yield_now().await;
        assert_eq!(names.resolve("peer", ready(Ok(once(new)))).now_or_never().unwrap().unwrap(), [old]);
        tokio::task::yield_now().await;
        let slow = pending::<io::Result<Once<_>>>();
        assert_eq!(names.resolve("peer", slow).now_or_never().unwrap().unwrap(), [new]);
    }
}
