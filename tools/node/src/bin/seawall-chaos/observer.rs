//! Polls each node's Status, and reads its metrics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::history::{Recorder, Status};
use crate::network::{CLIENT_PORT, address};
use crate::workload::connect;

pub const INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Records a node's answers until the runtime ends. Only one request is in progress, so they are in the node's order.
pub async fn observe(recorder: Arc<Recorder>, node: usize) -> Result<(), etcd_client::Error> {
    let mut client = connect(node).await?;
    loop {
        let (erasures, called) = (recorder.history().nodes[node].erasures, recorder.now());
        if let Ok(Ok(answer)) = timeout(TIMEOUT, client.status()).await {
            let (id, term) = (answer.header().map_or(0, |header| header.member_id()), answer.raft_term());
            let status = Status {
                called,
                id,
                term,
                leader: answer.leader(),
                is_voter: !answer.is_learner(),
                erasures,
            };
            let history = &mut recorder.history().nodes[node];
            // Otherwise it is not known which of the two disks the answer came from.
            if history.erasures == erasures {
                history.statuses.push(status);
            }
        } else {
            client = connect(node).await?;
        }
        sleep(INTERVAL).await;
    }
}

/// The sum of the series that start with `prefix`, or `None` if the node does not answer. A node answers once it has
/// opened its store.
pub fn metric(node: usize, prefix: &str) -> Option<f64> {
    scrape(node).map(|text| sum(&text, prefix))
}

pub fn sum(metrics: &str, prefix: &str) -> f64 {
    let series = metrics.lines().filter(|line| line.starts_with(prefix));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// All metrics of a node, in Prometheus's text format.
pub fn scrape(node: usize) -> Option<String> {
    let mut stream =
        TcpStream::connect_timeout(&format!("{}:{CLIENT_PORT}", address(node)).parse().ok()?, TIMEOUT)
            .ok()?;
    let mut text = String::new();
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").ok()?;
    stream.read_to_string(&mut text).ok()?;
    text.starts_with("HTTP/1.1 200").then_some(text)
}
