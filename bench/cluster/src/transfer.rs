//! Sends a snapshot of random bytes from one store to another through each adapter, over a simulated link.

mod openraft;
mod raft_rs;

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use seawall_bench::lock;
use seawall_bench::results::{Figures, LINK_SHARE, TIME, figures};

const BYTES_PER_SECOND: f64 = 100e6;
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// One direction of the link. It carries one message at a time, in order.
#[derive(Default)]
struct Lane {
    busy_until: Mutex<Option<Instant>>,
}

impl Lane {
    /// When a message that is sent now arrives.
    fn arrival(&self, message: &[u8]) -> Instant {
        let now = Instant::now();
        let mut busy_until = lock(&self.busy_until);
        let start = busy_until.map_or(now, |until| until.max(now));
        *busy_until.insert(start + Duration::from_secs_f64(message.len() as f64 / BYTES_PER_SECOND))
            + ROUND_TRIP / 2
    }
}

#[derive(Default)]
struct Link {
    requests: Lane,
    replies: Lane,
}

/// Measures one transfer, from its first message until the snapshot is installed.
pub(crate) fn once(path: &str, mib: usize, dir: &Path) -> Result<Figures> {
    let home = tempfile::tempdir_in(dir)?;
    let mut content = vec![0; mib << 20];
    fastrand::Rng::with_seed(1).fill(&mut content);
    let time = match path {
        "openraft-send" => openraft::send(home.path(), &content)?,
        "openraft-rejoin" => openraft::rejoin(home.path(), &content)?,
        "raft-rs" => raft_rs::replace(home.path(), &content)?,
        _ => bail!("with --transfer, --once takes openraft-send, openraft-rejoin or raft-rs"),
    };
    let share = content.len() as f64 / BYTES_PER_SECOND / time.as_secs_f64();
    Ok(figures([(TIME, time.as_secs_f64() * 1e3), (LINK_SHARE, share)]))
}
