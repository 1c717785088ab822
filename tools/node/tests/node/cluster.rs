//! Starts and observes node processes. Each cluster has loopback addresses of its own, so tests can run in parallel.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use etcd_client::Client;
use seawall_openraft::seawall::{GroupId, Store};

/// How long a condition may take to come true before the test counts as hung.
const HUNG: Duration = Duration::from_secs(90);

pub const CURRENT_BUILD: &str = env!("CARGO_BIN_EXE_seawall-node");

pub struct Cluster {
    pub dir: tempfile::TempDir,
    network: String,
    pub members: String,
    processes: [Option<Child>; 5],
}

pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = attempt().await {
            return found;
        }
        assert!(started.elapsed() < HUNG, "gave up waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub fn status(error: etcd_client::Error) -> tonic::Status {
    let etcd_client::Error::GRpcStatus(status) = error else { panic!("{error}") };
    status
}

impl Cluster {
    /// A cluster of which no node runs yet.
    pub fn new(size: usize) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let network =
            format!("127.{}.{}", 1 + std::process::id() % 250, NEXT.fetch_add(1, Ordering::Relaxed));
        let members: Vec<_> = (1..=size).map(|n| format!("{n}={network}.{n}:2380")).collect();
        Self {
            dir: tempfile::tempdir().unwrap(),
            network,
            members: members.join(","),
            processes: Default::default(),
        }
    }

    /// A cluster in which every node has a first put on its disk. A follower may apply an entry before it has written it.
    pub async fn running(size: usize, flags: &str) -> Self {
        let mut cluster = Self::new(size);
        (1..=size).for_each(|n| cluster.start(n, &format!("--intent new-cluster {flags}")));
        cluster.put(1, "started", "yes").await;
        cluster.get(1, "started").await;
        let put = cluster.client(1).await.status().await.unwrap().raft_applied_index();
        for n in 1..=size {
            let last = || Some(Store::open_read_only(cluster.store(n)).ok()?.0.group(GroupId(1)).ok()?.last);
            // The store counts from 1, and openraft from 0.
            eventually("the put is stored", async || last().filter(|last| last.index.0 > put)).await;
        }
        cluster
    }

    pub fn address(&self, n: usize, port: u16) -> String {
        format!("{}.{n}:{port}", self.network)
    }

    pub fn store(&self, n: usize) -> PathBuf {
        self.dir.path().join(n.to_string())
    }

    /// `flags` replace the defaults of the same name. They may name files in the cluster's directory.
    pub fn start(&mut self, n: usize, flags: &str) {
        self.start_build(CURRENT_BUILD, n, flags);
    }

    pub fn start_build(&mut self, program: &str, n: usize, flags: &str) {
        let (client, peer) = (self.address(n, 2379), self.address(n, 2380));
        let defaults = [
            ("--id", n.to_string()),
            ("--dir", n.to_string()),
            ("--members", self.members.clone()),
            ("--listen-client", client),
            ("--listen-peer", peer),
            ("--stall-timeout", "60s".into()),
        ];
        let mut command = Command::new(program);
        command.arg("serve").args(flags.split_whitespace());
        for (flag, value) in defaults.iter().filter(|(flag, _)| !flags.contains(flag)) {
            command.args([flag, value.as_str()]);
        }
        let log = File::create(self.store(n).with_extension("log")).unwrap();
        self.adopt(n, command.current_dir(self.dir.path()).stderr(log).spawn().unwrap());
    }

    pub fn adopt(&mut self, n: usize, process: Child) {
        assert!(self.processes[n].replace(process).is_none());
    }

    pub fn kill(&mut self, n: usize) {
        if let Some(mut process) = self.processes[n].take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    pub fn log(&self, n: usize) -> String {
        fs::read_to_string(self.store(n).with_extension("log")).unwrap_or_default()
    }

    /// Starts a node that must refuse to run, and returns its message.
    pub async fn refusal(&mut self, n: usize, flags: &str) -> String {
        self.start(n, flags);
        self.failure(n).await
    }

    /// Waits until a node has exited with an error, and returns its log.
    pub async fn failure(&mut self, n: usize) -> String {
        let exit =
            eventually("the node exits", async || self.processes[n].as_mut()?.try_wait().unwrap()).await;
        self.processes[n] = None;
        assert_eq!(exit.code(), Some(1), "{}", self.log(n));
        self.log(n)
    }

    pub async fn client(&self, n: usize) -> Client {
        Client::connect([self.address(n, 2379)], None).await.unwrap()
    }

    /// Repeats a put until it is acknowledged.
    pub async fn put(&self, n: usize, key: &str, value: impl AsRef<[u8]>) {
        eventually("a put succeeds", async || self.client(n).await.put(key, value.as_ref(), None).await.ok())
            .await;
    }

    pub async fn get(&self, n: usize, key: &str) -> Vec<u8> {
        let found =
            eventually("a get succeeds", async || self.client(n).await.get(key, None).await.ok()).await;
        found.kvs().first().map(|found| found.value().to_vec()).unwrap_or_default()
    }

    pub async fn leader(&self, n: usize) -> usize {
        let leader = async || Some(self.client(n).await.status().await.ok()?.leader()).filter(|id| *id != 0);
        eventually("there is a leader", leader).await as usize
    }

    /// The whole response to a plain HTTP request.
    pub fn http(&self, n: usize, path: &str) -> Option<String> {
        let mut stream = std::net::TcpStream::connect(self.address(n, 2379)).ok()?;
        let mut text = String::new();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
        stream.read_to_string(&mut text).ok().map(|_| text)
    }

    /// The sum of the samples that start with this text, or `None` if there is none.
    pub fn metric(&self, n: usize, name: &str) -> Option<f64> {
        let text = self.http(n, "/metrics")?;
        let samples = text.lines().filter(|line| line.starts_with(name));
        samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|a, b| a + b)
    }

    pub async fn counted(&self, n: usize, name: &str) {
        eventually(name, async || self.metric(n, name).filter(|count| *count > 0.0)).await;
    }

    pub fn peak_memory_mib(&self, n: usize) -> u64 {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.processes[n].as_ref().unwrap().id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for n in 0..self.processes.len() {
            self.kill(n);
            if std::thread::panicking() {
                eprint!("{}", self.log(n));
            }
        }
    }
}
