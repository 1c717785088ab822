//! Closed-loop clients: each sends a put, waits for the reply, and sends the next.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use etcd_client::{Client, Error};
use tonic::Code;

const KEYS: u32 = 10_000;
const VALUE_BYTES: usize = 256;
/// The clients share this many connections.
const CONNECTIONS: usize = 4;
/// A slower put does not count towards the goodput.
const USEFUL: Duration = Duration::from_secs(1);
/// A refused client waits for a random part of this time. It doubles with each refusal in a row, up to `USEFUL`.
const BACKOFF: Duration = Duration::from_millis(100);
const WARM_UP: Duration = Duration::from_millis(500);

pub(crate) struct Sample {
    pub(crate) goodput: f64,
    /// Refusals for each second.
    pub(crate) refused: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) time: Duration,
}

pub(crate) async fn run(address: &str, count: usize, time: Duration) -> anyhow::Result<Sample> {
    let wait = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    run_during(address, count, wait).await
}

/// Measures the clients for as long as `task` takes. It starts once they are warmed up.
pub(crate) async fn run_during(
    address: &str,
    count: usize,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Sample> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS.min(count) {
        connections.push(Client::connect([address], None).await?);
    }
    let start = Instant::now() + WARM_UP;
    let end = Arc::new(OnceLock::<Instant>::new());
    let client = |(seed, connection): (u64, &Client)| {
        let end = end.clone();
        let (mut client, mut random) = (connection.kv_client(), fastrand::Rng::with_seed(seed));
        tokio::spawn(async move {
            let (mut latencies, mut refusals, mut backoff) = (Vec::new(), 0, BACKOFF);
            while end.get().is_none() {
                let (mut value, sent) = (vec![0; VALUE_BYTES], Instant::now());
                random.fill(&mut value);
                let result = client.put(format!("key {}", random.u32(..KEYS)), value, None).await;
                let is_measured = Instant::now() >= start && end.get().is_none();
                match result {
                    Ok(_) => {
                        latencies.extend(is_measured.then(|| sent.elapsed()));
                        backoff = BACKOFF;
                    }
                    Err(Error::GRpcStatus(status)) if status.code() == Code::ResourceExhausted => {
                        refusals += u32::from(is_measured);
                        tokio::time::sleep(backoff.mul_f64(random.f64())).await;
                        backoff = USEFUL.min(2 * backoff);
                    }
                    Err(e) => anyhow::bail!("a put failed: {e}"),
                }
            }
            Ok((latencies, refusals))
        })
    };
    let tasks: Vec<_> = (0..).zip(connections.iter().cycle().take(count)).map(client).collect();
    tokio::time::sleep_until(start.into()).await;
    task.await?;
    let time = *end.get_or_init(Instant::now) - start;
    let (mut latencies, mut refusals) = (Vec::new(), 0);
    for task in tasks {
        let (own, refused) = task.await??;
        latencies.extend(own);
        refusals += refused;
    }
    latencies.sort_unstable();
    let percentile =
        |n: usize| latencies.get(latencies.len() * n / 100).map_or(f64::NAN, |it| it.as_secs_f64() * 1e3);
    Ok(Sample {
        goodput: latencies.partition_point(|latency| *latency <= USEFUL) as f64 / time.as_secs_f64(),
        refused: f64::from(refusals) / time.as_secs_f64(),
        p50_ms: percentile(50),
        p99_ms: percentile(99),
        time,
    })
}
