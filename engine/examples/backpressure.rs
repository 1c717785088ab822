//! Backpressure for a producer that is faster than the disk, and a clean shutdown that completes every write.

use std::sync::mpsc;
use std::time::Duration;

use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Options, Outcome, WriteBatch};

const GROUP: GroupId = GroupId(1);
const ENTRIES: u64 = 2000;
const WINDOW_BYTES: u64 = 64 << 10;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(7, 1) })?;
    // The in-flight limit must fit the largest batch, which must fit the largest entry.
    let options = Options {
        max_in_flight_bytes: WINDOW_BYTES,
        max_batch_bytes: 32 << 10,
        max_entry_bytes: 8 << 10,
        ..Options::default()
    };
    let (engine, _) = Engine::open(&dir, options)?;
    engine.create_group(GROUP)?;

    let (answer, answers) = mpsc::channel();
    let mut waits = 0;
    for index in 1..=ENTRIES {
        let mut batch = WriteBatch::new();
        batch.append(GROUP, Entry::command(index, 1, vec![0; 1024]));
        // Cloning a batch does not copy its payloads.
        let ticket = match engine.write(batch.clone()) {
            // Nothing was written. A server would ask its client to retry; this producer waits instead.
            Err(Error::Overloaded { .. }) => {
                waits += 1;
                engine.write_timeout(batch, Duration::from_secs(600))?
            }
            taken => taken?,
        };
        assert!(engine.status().in_flight_bytes <= WINDOW_BYTES);
        let answer = answer.clone();
        ticket.on_durable(move |outcome| _ = answer.send(outcome));
    }
    drop(answer);

    // To shut down, stop submitting and close. That makes the remaining writes durable, or returns an error.
    engine.close()?;
    assert!(answers.iter().eq((1..=ENTRIES).map(|_| Outcome::Durable)));

    let (engine, report) = Engine::open(&dir, Options::default())?;
    assert!(report.clean);
    assert_eq!(engine.group(GROUP)?.last.index, Index(ENTRIES));
    println!("{ENTRIES} entries were answered as durable; the producer waited {waits} times");
    Ok(engine.close()?)
}
