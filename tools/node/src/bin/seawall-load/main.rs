//! Measures three seawall nodes next to three etcd members, with the same client, and then overloads the nodes.

mod clients;
mod cluster;
mod plot;
mod replacement;

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use clients::Sample;
use cluster::{Cluster, Server};

/// The numbers of clients in the overload test.
const LEVELS: [usize; 9] = [1, 16, 64, 128, 256, 512, 1280, 2560, 5120];
/// The cluster counts as saturated from this share of its peak on.
const SATURATED: f64 = 0.9;

/// Measure puts of 256 B on three local nodes: next to etcd, and under overload
#[derive(Parser)]
#[command(version)]
struct Settings {
    /// The etcd server to compare with
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// How many times the two systems take turns
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The length of each measurement
    #[arg(long, default_value = "3s", value_parser = humantime::parse_duration)]
    time: Duration,
    /// Where to write the plot of the overload test, as SVG
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Only measure a new cluster of this server once, and print the figures as JSON for `seawall-bench`
    #[arg(long, value_parser = ["seawall", "etcd"], conflicts_with_all = ["rounds", "plot"])]
    once: Option<String>,
    /// The number of clients in that measurement
    #[arg(long, default_value_t = 1, requires = "once", value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Instead, fill that cluster with this much data, and measure the replacement of a follower while the clients write
    #[arg(long, value_name = "MB", requires = "once", conflicts_with = "time", value_parser = clap::value_parser!(u16).range(1..))]
    replace: Option<u16>,
}

/// The least, the median and the greatest value.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    [values[0], values[values.len() / 2], values[values.len() - 1]]
}

async fn once(settings: &Settings, server: Server<'_>) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(server).await?;
    let count = settings.clients.into();
    let Sample { goodput, p50_ms, p99_ms, time, .. } = match settings.replace {
        Some(megabytes) => replacement::run(&mut cluster, megabytes, count).await?,
        None => clients::run(&cluster.leader().await?.address, count, settings.time).await?,
    };
    cluster.stop().await?;
    anyhow::ensure!(goodput > 0.0, "no put succeeded in time: raise --time");
    let mut figures =
        serde_json::json!({ "entries_per_second": goodput, "p50_us": p50_ms * 1e3, "p99_us": p99_ms * 1e3 });
    if settings.replace.is_some() {
        figures["time_ms"] = (time.as_secs_f64() * 1e3).into();
    }
    println!("{figures}");
    Ok(())
}

async fn compare(settings: &Settings) -> anyhow::Result<()> {
    let clusters =
        [Cluster::start(Server::Seawall).await?, Cluster::start(Server::Etcd(&settings.etcd)).await?];
    println!(
        "| Clients | seawall-node, puts/s | etcd, puts/s | Ratio (range) | p99 in ms: seawall-node, etcd |"
    );
    println!("| --- | --- | --- | --- | --- |");
    for count in [1, 64] {
        let mut samples: [Vec<Sample>; 2] = Default::default();
        for round in 0..usize::from(settings.rounds) {
            for at in [round % 2, 1 - round % 2] {
                samples[at]
                    .push(clients::run(&clusters[at].leader().await?.address, count, settings.time).await?);
            }
        }
        let [low, ratio, high] =
            spread(samples[0].iter().zip(&samples[1]).map(|(a, b)| a.goodput / b.goodput));
        let [ours, theirs] = samples.each_ref().map(|all| spread(all.iter().map(|it| it.goodput))[1]);
        let [our_p99, their_p99] = samples.each_ref().map(|all| spread(all.iter().map(|it| it.p99_ms))[1]);
        println!(
            "| {count} | {ours:.0} | {theirs:.0} | {ratio:.2} ({low:.2} to {high:.2}) | {our_p99:.1}, {their_p99:.1} |"
        );
    }
    Ok(())
}

async fn overload(settings: &Settings) -> anyhow::Result<()> {
    let (cluster, mut points) = (Cluster::start(Server::Seawall).await?, Vec::new());
    println!(
        "\n| Clients | Goodput, puts/s | Refused/s | p99 in ms | Leader's memory, MiB |\n| --- | --- | --- | --- | --- |"
    );
    for clients in LEVELS {
        let leader = cluster.leader().await?;
        let Sample { goodput, refused, p99_ms, .. } =
            clients::run(&leader.address, clients, 2 * settings.time).await?;
        let memory_mib = leader.memory_mib()?;
        println!("| {clients} | {goodput:.0} | {refused:.0} | {p99_ms:.1} | {memory_mib:.0} |");
        points.push(plot::Point { clients: clients as f64, goodput, memory_mib });
    }
    let peak = spread(points.iter().map(|point| point.goodput))[2];
    let saturating =
        points.iter().find(|point| point.goodput >= SATURATED * peak).map_or(1.0, |point| point.clients);
    match points.iter().find(|point| point.clients >= 10.0 * saturating) {
        Some(plot::Point { clients, goodput, .. }) => {
            println!(
                "\n{saturating} clients saturate the cluster. With {clients}, goodput is {:.2} of the peak.",
                goodput / peak
            );
        }
        None => println!(
            "\nIt takes {saturating} clients to saturate the cluster. Ten times as many were not measured."
        ),
    }
    settings.plot.as_ref().map_or(Ok(()), |path| plot::write(path, &points))
}

/// One thread leaves the other processors to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let settings = Settings::parse();
    if let Some(name) = &settings.once {
        return once(&settings, if name == "etcd" { Server::Etcd(&settings.etcd) } else { Server::Seawall })
            .await;
    }
    compare(&settings).await?;
    overload(&settings).await
}
