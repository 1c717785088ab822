//! The clients. Each stays with one node, so that a deposed leader and a restarted node keep receiving requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, GetOptions, KeyValue, PutOptions, Txn, TxnOp,
    TxnOpResponse,
};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::history::{Action, Key, Outcome, Recorder, Request, Value};
use crate::network::{CLIENT_PORT, address};

const CLIENTS_PER_NODE: usize = 3;
const SHARED_KEYS: u64 = 4;
/// The clients move on to new shared keys after this many responses, because the checker's memory is quadratic in the
/// length of a key's history. Counting responses keeps the keys the same across an outage.
const RESPONSES_PER_KEY_SET: u64 = 4000;
const TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_DELAY_MS: u64 = 40;
/// Stands for bytes that no client wrote.
const GARBAGE: Value = Value::MAX;

/// The connection is opened by the first request.
pub async fn connect(node: usize) -> Result<Client, Error> {
    Client::connect([format!("http://{}:{CLIENT_PORT}", address(node))], None).await
}

struct Shared {
    recorder: Arc<Recorder>,
    stop: AtomicBool,
    last_value: AtomicU64,
    responses: AtomicU64,
}

pub struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Result<(), Error>>>,
}

impl Workload {
    pub fn start(runtime: &Runtime, recorder: &Arc<Recorder>, nodes: usize, seed: u64) -> Self {
        let (stop, last_value, responses) = Default::default();
        let shared = Arc::new(Shared { recorder: recorder.clone(), stop, last_value, responses });
        let mut rng = fastrand::Rng::with_seed(seed);
        let start = |number| runtime.spawn(run_client(shared.clone(), number % nodes, rng.fork()));
        Self { clients: (0..nodes * CLIENTS_PER_NODE).map(start).collect(), shared }
    }

    /// Returns once every request is in the history.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Relaxed);
        for client in self.clients {
            client.await??;
        }
        Ok(())
    }
}

async fn run_client(shared: Arc<Shared>, node: usize, mut rng: fastrand::Rng) -> Result<(), Error> {
    let (mut client, mut is_served) = (connect(node).await?, false);
    let mut last_seen = BTreeMap::new();
    while !shared.stop.load(Relaxed) {
        let key = Key::Shared(
            shared.responses.load(Relaxed) / RESPONSES_PER_KEY_SET * SHARED_KEYS + rng.u64(..SHARED_KEYS),
        );
        let new = shared.last_value.fetch_add(1, Relaxed) + 1;
        // After an error, most requests are reads: a stale one is likeliest just when the node is back.
        let (key, action) = match rng.u32(..if is_served { 100 } else { 300 }) {
            _ if shared.recorder.is_read_only.load(Relaxed) => (key, Action::Get),
            0..15 => (Key::Once(new), Action::Put(new)),
            15..40 => (key, Action::Put(new)),
            40..60 => (key, Action::Swap { expected: last_seen.get(&key).copied().flatten(), new }),
            60..65 => (key, Action::Delete),
            _ => (key, Action::Get),
        };
        let called = shared.recorder.now();
        let (outcome, revision) = match timeout(TIMEOUT, send(&mut client, key, action)).await {
            Ok(Ok((found, revision))) => (Outcome::Saw(found), revision),
            Ok(Err(e)) if had_no_effect(&e) => (Outcome::Refused, None),
            _ => (Outcome::Unknown, None),
        };
        {
            let mut history = shared.recorder.history();
            let returned = shared.recorder.now();
            history.requests.push(Request { node, key, action, outcome, revision, called, returned });
        }
        is_served = matches!(outcome, Outcome::Saw(_));
        match (outcome, key) {
            (Outcome::Saw(found), Key::Shared(_)) => {
                shared.responses.fetch_add(1, Relaxed);
                last_seen.insert(key, action.apply(found));
            }
            (Outcome::Unknown, _) => client = connect(node).await?,
            _ => {}
        }
        sleep(Duration::from_millis(rng.u64(..MAX_DELAY_MS) + if is_served { 0 } else { MAX_DELAY_MS }))
            .await;
    }
    Ok(())
}

fn had_no_effect(error: &Error) -> bool {
    let Error::GRpcStatus(status) = error else { return false };
    // The client library creates statuses too, from errors of the connection. Only those have a source.
    std::error::Error::source(status).is_none()
        && match status.code() {
            Code::ResourceExhausted | Code::InvalidArgument => true,
            Code::Unavailable => status.message() == "etcdserver: no leader",
            _ => false,
        }
}

/// Returns what the key held before, and [`Request::revision`].
async fn send(
    client: &mut Client,
    key: Key,
    action: Action,
) -> Result<(Option<Value>, Option<(Value, i64)>), Error> {
    let name = key.to_string();
    let read = |pair: Option<&KeyValue>| found(key, pair);
    Ok(match action {
        Action::Get => read(client.get(name, None).await?.kvs().first()),
        Action::Put(new) => {
            let response =
                client.put(name, encode(key, new), Some(PutOptions::new().with_prev_key())).await?;
            (read(response.prev_key()).0, response.header().map(|header| (new, header.revision())))
        }
        Action::Delete => {
            read(client.delete(name, Some(DeleteOptions::new().with_prev_key())).await?.prev_kvs().first())
        }
        Action::Swap { expected, new } => {
            let condition = match expected {
                Some(value) => Compare::value(&*name, CompareOp::Equal, encode(key, value)),
                None => Compare::version(&*name, CompareOp::Equal, 0),
            };
            let (put, get) = (TxnOp::put(&*name, encode(key, new), None), TxnOp::get(&*name, None));
            let response = client.txn(Txn::new().when([condition]).and_then([put]).or_else([get])).await?;
            match response.op_responses().first() {
                _ if response.succeeded() => {
                    (expected, response.header().map(|header| (new, header.revision())))
                }
                Some(TxnOpResponse::Get(get)) => read(get.kvs().first()),
                _ => (Some(GARBAGE), None),
            }
        }
    })
}

fn found(key: Key, pair: Option<&KeyValue>) -> (Option<Value>, Option<(Value, i64)>) {
    let dated = pair.map(|pair| (decode(key, pair.value()), pair.mod_revision()));
    (dated.map(|(value, _)| value), dated)
}

/// Repeats the number, so that some entries span several sectors and any changed byte is noticed.
fn encode(key: Key, value: Value) -> String {
    let copies = match key {
        Key::Once(_) => 1,
        Key::Shared(_) if value.is_multiple_of(50) => 1000,
        Key::Shared(_) => 1 + value % 40,
    };
    format!("{value},").repeat(copies as usize)
}

fn decode(key: Key, bytes: &[u8]) -> Value {
    let number = str::from_utf8(bytes).ok().and_then(|text| text.split(',').next()?.parse().ok());
    number.filter(|value| encode(key, *value).as_bytes() == bytes).unwrap_or(GARBAGE)
}

/// Reads every key that the clients have used from one node, and adds those reads to the history.
pub async fn read_back(recorder: &Recorder, node: usize) -> Result<(), Error> {
    const PAGE: i64 = 2000;
    let (mut client, called) = (connect(node).await?, recorder.now());
    // The ballast sorts before this.
    let (mut pairs, mut from) = (BTreeMap::new(), b"once/".to_vec());
    loop {
        let mut page = client.get(from, Some(GetOptions::new().with_from_key().with_limit(PAGE))).await?;
        pairs.extend(page.take_kvs().into_iter().map(|pair| (pair.key().to_vec(), pair)));
        match pairs.last_key_value() {
            Some((last, _)) if page.more() => from = [last.as_slice(), &[0]].concat(),
            _ => break,
        }
    }
    let (mut history, returned) = (recorder.history(), recorder.now());
    for key in history.requests.iter().map(|request| request.key).collect::<BTreeSet<_>>() {
        let (value, revision) = found(key, pairs.get(key.to_string().as_bytes()));
        let outcome = Outcome::Saw(value);
        history.requests.push(Request {
            node,
            key,
            action: Action::Get,
            outcome,
            revision,
            called,
            returned,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_value_is_garbage() {
        let (key, text) = (Key::Shared(0), encode(Key::Shared(0), 42));
        assert_eq!(decode(key, text.as_bytes()), 42);
        for changed in [&text[3..], "42,43,42,", ""] {
            assert_eq!(decode(key, changed.as_bytes()), GARBAGE, "{changed}");
        }
    }

    #[test]
    fn only_a_refusal_has_no_effect() {
        for (code, message, expected) in [
            (Code::ResourceExhausted, "etcdserver: too many requests", true),
            (Code::Unavailable, "etcdserver: no leader", true),
            (Code::Unavailable, "etcdserver: leader changed", false),
            (Code::DeadlineExceeded, "etcdserver: no leader", false),
        ] {
            assert_eq!(had_no_effect(&tonic::Status::new(code, message).into()), expected, "{message}");
        }
    }
}
