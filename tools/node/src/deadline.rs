//! Decides how long a call to a peer may take.
//!
//! A fixed limit cannot suit both a slow link and a dead peer. If it is too short, a large request is sent again and again, and
//! each abandoned copy slows the next. So the limit grows with the request, and a long call checks that the peer is alive.

use std::io;
use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The slowest link on which a call still succeeds.
const MIN_BYTES_PER_SECOND: f64 = 100_000.0;

/// The limit for a request of this size, if an empty one has `base`.
pub(crate) fn limit(base: Duration, bytes: usize) -> Duration {
    base + Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND)
}

/// Waits for `call`, and runs `ping` once per `interval`. Fails after `limit`, or if a ping takes longer than the interval.
pub(crate) async fn while_alive<T, P: Future>(
    call: impl Future<Output = io::Result<T>>,
    limit: Duration,
    interval: Duration,
    ping: impl Fn() -> P,
) -> io::Result<T> {
    let watch = async {
        loop {
            sleep(interval).await;
            // A ping that is refused has been answered, and one without a file descriptor says nothing about the peer.
            if timeout(interval, ping()).await.is_err() {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not answer"));
            }
        }
    };
    tokio::select! {
        biased;
        reply = timeout(limit, call) => reply?,
        dead = watch => dead,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_call_outlasts_the_interval_only_while_the_peer_answers_pings() {
        let interval = Duration::from_millis(1);
        let slow = async {
            sleep(50 * interval).await;
            Ok(())
        };
        while_alive(slow, Duration::MAX, interval, || ready(())).await.unwrap();
        let endless = pending::<io::Result<()>>;
        let dead = while_alive(endless(), Duration::MAX, interval, pending::<()>).await;
        assert_eq!(dead.unwrap_err().to_string(), "the peer does not answer");
        let late = while_alive(endless(), 5 * interval, interval, || ready(())).await;
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
