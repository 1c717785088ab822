//! Learns from the seeds what the command line leaves out: the cluster's id, and the ids of members that are listed by address.
//!
//! The supervisor decides whether a cluster begins. It is started only with the whole list of members, unless a cluster exists.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::settings::{DEFAULT_CLUSTER, UNKNOWN, guard_of};
use crate::wire::{Call, Introduction, Peers};
use crate::{Settings, storage};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The other nodes may be starting at the same time.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// How long the seeds are still awaited once a member has called.
const SEED_TIME: Duration = Duration::from_secs(3);
const HAS_RUN: &str = "all members are empty, but the guard file shows that this node has run before. Check that each node has \
                       its own volume mounted. To begin a cluster without data, delete the guard files, and start again";
const MAX_HANDSHAKES: usize = 64;
const GUARD_HEADER_BYTES: usize = 512;

/// The node that asks.
struct Seeker<'a> {
    settings: &'a Settings,
    has_data: bool,
    /// While the cluster is unknown, the one in which this node has voted last.
    last_cluster: Option<u64>,
}

impl Seeker<'_> {
    /// Each founding takes a higher id. One node from before it could form a quorum with this one, and serve the old data.
    fn has_left(&self, cluster: u64) -> bool {
        cluster != UNKNOWN && self.last_cluster.is_some_and(|last| cluster < last)
    }
}

/// The cluster in the header of a guard file, which `docs/design/format.md` describes.
fn last_cluster(guard_file: &Path) -> Option<u64> {
    let bytes = fs::read(guard_file).ok()?;
    let (header, _) = str::from_utf8(bytes.get(..GUARD_HEADER_BYTES)?).ok()?.split_once(",\"earlier\"")?;
    serde_json::from_str::<serde_json::Value>(&format!("{header}}}")).ok()?["owner"][0].as_u64()
}

/// The replies to one round of calls.
#[derive(Default)]
struct Replies {
    answered: Vec<(String, Introduction)>,
    /// Each seed that has not answered, with the cause.
    absent: Vec<String>,
    /// The first call of a member, which need not be a seed.
    call: Option<Call>,
}

impl Replies {
    /// Whether a cluster has this node as a member, and the seeds have had time to answer. They may all have left that cluster.
    fn has_only_callers(&self) -> bool {
        self.call.is_some_and(|call| call.at.elapsed() >= SEED_TIME)
    }
}

/// Opens the store with its own cluster id. One that is missing or blank gets that of the seeds, which a founding may have changed.
pub(crate) async fn open_in_any_cluster(
    settings: &mut Settings,
    listener: &TcpListener,
) -> anyhow::Result<seawall_openraft::Node> {
    let stored = storage::stored_cluster(settings)?;
    if let Some(cluster) = stored {
        let store = storage::open(&Settings { cluster, ..settings.clone() })?;
        if !storage::is_blank(&store) {
            settings.cluster = cluster;
            return Ok(store);
        }
    }
    settings.cluster = cluster(settings, listener, stored).await?;
    storage::open(settings)
}

/// The cluster id for a new store, or for a blank one that was created with the id `stored`.
async fn cluster(settings: &Settings, listener: &TcpListener, stored: Option<u64>) -> anyhow::Result<u64> {
    // The id of a seed without data is only a guess of its own.
    let known = |replies: &Replies| {
        let seeds = || replies.answered.iter().map(|(_, seed)| seed).filter(|seed| seed.cluster != UNKNOWN);
        let has_data = seeds().any(|seed| seed.has_data);
        seeds().filter(|seed| seed.has_data == has_data).map(|seed| seed.cluster).collect::<BTreeSet<_>>()
    };
    let guard_file = settings.guard_file.clone().map_or_else(|| guard_of(&settings.dir), Ok)?;
    // The guard file may be that of a cluster with any id.
    let has_run = stored.is_none() && guard_file.exists();
    let is_enough = |replies: &Replies| {
        !known(replies).is_empty()
            || (replies.absent.is_empty() && (!has_run || replies.call.is_some()))
            || replies.has_only_callers()
    };
    let seeker = Seeker { settings, has_data: false, last_cluster: last_cluster(&guard_file) };
    let replies = ask_until(&seeker, listener, is_enough).await?;
    let clusters = known(&replies);
    ensure!(
        clusters.len() <= 1,
        "the nodes in --members belong to different clusters, {clusters:?}: correct the list, or pass --cluster"
    );
    Ok(clusters
        .first()
        .copied()
        .or(replies.call.map(|call| call.cluster))
        .or(stored)
        .unwrap_or(DEFAULT_CLUSTER))
}

/// Gives each member its id, or leaves it out if a cluster exists and it does not answer.
pub(crate) async fn members(
    settings: Settings,
    listener: &TcpListener,
    has_data: bool,
) -> anyhow::Result<Settings> {
    if settings.members.iter().all(|(id, _)| *id != UNKNOWN) {
        return Ok(settings);
    }
    let is_enough = |replies: &Replies| {
        has_data
            || replies.absent.is_empty()
            || replies.answered.iter().any(|(_, seed)| seed.has_data)
            || replies.has_only_callers()
    };
    let seeker = Seeker { settings: &settings, has_data, last_cluster: None };
    let replies = ask_until(&seeker, listener, is_enough).await?;
    let join = settings.join || !replies.absent.is_empty();
    let mut members: Vec<(u64, String)> = Vec::new();
    for (address, Introduction { id, .. }) in replies.answered {
        match members.iter().find(|(other, _)| *other == id) {
            None => members.push((id, address)),
            Some(_) if has_data => {}
            Some((_, other)) => bail!("{other} and {address} both have id {id:x}: check --id and --members"),
        }
    }
    Ok(Settings { members, join, ..settings })
}

/// Calls the seeds until the replies are enough, and answers their calls meanwhile.
async fn ask_until(
    seeker: &Seeker<'_>,
    listener: &TcpListener,
    is_enough: impl Fn(&Replies) -> bool,
) -> anyhow::Result<Replies> {
    let settings = seeker.settings;
    let secret = settings.secret()?;
    let peers = Arc::new(Peers::new(settings.cluster, settings.id, &secret));
    let of_default = Peers::new(DEFAULT_CLUSTER, settings.id, &secret);
    let began = Instant::now();
    let ask = async {
        loop {
            let replies = ask_all(seeker, &peers, &of_default).await;
            if is_enough(&replies) {
                return replies;
            } else if replies.absent.is_empty() {
                peers.warn(HAS_RUN.into());
            } else if began.elapsed() >= QUIET_TIME {
                peers.warn(format!(
                    "the store is empty, and a cluster begins only if all members are; waiting for {}. Start them, or correct \
                     --members. If this node has run before, check that its volume is mounted",
                    replies.absent.join(", ")
                ));
            }
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::select! {
        replies = ask => Ok(replies),
        never = answer_inquiries(&peers, listener, seeker.has_data) => never,
    }
}

async fn ask_all(seeker: &Seeker<'_>, peers: &Peers, of_default: &Peers) -> Replies {
    let settings = seeker.settings;
    let ask = async |(id, address): &(u64, String)| {
        if *id == settings.id {
            return Ok(Introduction { id: *id, cluster: settings.cluster, has_data: false });
        }
        let seed = match peers.inquire(address).await {
            // Release 8781872 answers only a caller that knows its ids.
            Err(_) if *id != UNKNOWN && of_default.connect(*id, address).await.is_ok() => {
                Introduction { id: *id, cluster: DEFAULT_CLUSTER, has_data: false }
            }
            seed => seed?,
        };
        let differ = |one, other| one != other && one != UNKNOWN && other != UNKNOWN;
        if differ(seed.id, *id) {
            Err(io::Error::other(format!("it is node {:x}", seed.id)))
        } else if differ(seed.cluster, settings.cluster) {
            Err(io::Error::other(format!(
                "it belongs to cluster {}, and the empty store in {} to cluster {}; if the seed is right, check --cluster, \
                 and restart this node",
                seed.cluster,
                settings.dir.display(),
                settings.cluster
            )))
        } else if seeker.has_left(seed.cluster) {
            Err(io::Error::other(format!(
                "it belongs to cluster {0}, but the guard file shows that this node has run in a later one; to join it anyway, pass --cluster {0}",
                seed.cluster
            )))
        } else {
            Ok(seed)
        }
    };
    let call = peers.first_calls().into_iter().find(|call| !seeker.has_left(call.cluster));
    let mut replies = Replies { call, ..Replies::default() };
    for ((_, address), reply) in settings.members.iter().zip(join_all(settings.members.iter().map(ask)).await)
    {
        match reply {
            Ok(seed) => replies.answered.push((address.clone(), seed)),
            Err(e) => replies.absent.push(format!("{address} ({e})")),
        }
    }
    replies
}

async fn answer_inquiries(peers: &Arc<Peers>, listener: &TcpListener, has_data: bool) -> ! {
    let mut handshakes = JoinSet::new();
    loop {
        if handshakes.len() == MAX_HANDSHAKES {
            handshakes.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let peers = peers.clone();
        handshakes.spawn(async move { drop(peers.accept(stream, has_data).await) });
    }
}
