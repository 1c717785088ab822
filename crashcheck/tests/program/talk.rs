//! Checkers and programs with excessive, missing or unsolicited output must be handled in bounded time and memory.

use super::tool::{Bench, Ran, play};

/// Records a shell script.
fn recorded(script: &str, options: &[&str]) -> (Bench, Ran) {
    let bench = Bench::new();
    let ran = bench.record_shell(&[&["--quiet"], options].concat(), script);
    (bench, ran)
}

/// Runs a checker, and expects exit code 3 with a given message.
fn refused(bench: &Bench, check: &str, options: &[&str], says: &str) {
    let head = ["explore", "run.trace", "--check", check];
    let ran = bench.run(&[&head, options].concat());
    assert_eq!(ran.code, 3, "{check}: {}{}", ran.out, ran.err);
    assert!(format!("{}{}", ran.out, ran.err).contains(says), "{check}: {}{}", ran.out, ran.err);
}

/// The request is larger than the pipe's buffer.
pub(crate) fn deaf() {
    let long = "long=$(head -c 40000 /dev/zero | tr '\\0' x); \
                for i in 1 2 3; do echo $i > data/f; echo \"durable-ack $long\"; done";
    let (bench, ran) = recorded(long, &[]);
    assert_eq!((ran.code, &ran.json()["acks"]), (0, &3.into()), "{}{}", ran.out, ran.err);
    let limit = ["--persistent", "--check-limit", "300"];
    refused(
        &bench,
        "sleep 600",
        &limit,
        "no answer within 300 ms: the checker does not read its standard input",
    );
    // A checker that reads but never answers.
    refused(&bench, "cat > /dev/null; sleep 600", &limit, "no answer within 300 ms\n");
}

/// A second answer would be mistaken for that of the next state.
pub(crate) fn unasked() {
    let bench = Bench::of("publish");
    let says = "an unsolicited answer";
    refused(&bench, &play("serve-twice"), &["--persistent"], says);
    refused(&bench, &play("serve-before"), &["--persistent"], says);
}

/// Endless answers, stdout and stderr.
pub(crate) fn endless() {
    let bench = Bench::of("publish");
    let persistent = ["--persistent", "--check-limit", "2000"];
    refused(&bench, "read line; cat /dev/zero", &persistent, "the answer is longer than 1048576 bytes");
    refused(&bench, "read line; cat /dev/zero >&2", &persistent, "no answer within 2000 ms");
    refused(&bench, "yes no answer", &persistent, "an unsolicited answer");
    refused(&bench, "yes", &["--expect", "log"], "it printed more than 67108864 bytes");
    refused(&bench, "yes >&2", &["--check-limit", "300"], "no answer within 300 ms");
}

/// A recorded program's output is forwarded, and long lines use bounded memory.
pub(crate) fn endless_programs() {
    let (_, ran) = recorded("yes", &["--time-limit", "1"]);
    assert_eq!(ran.code, 4, "{}{}", ran.out, ran.err);
    let zeros = "head -c 100000000 /dev/zero; echo; echo x > data/f; echo durable-ack done";
    let (_, ran) = recorded(zeros, &[]);
    let said = (ran.code, &ran.json()["acks"], &ran.json()["gaps"]);
    assert_eq!(said, (0, &1.into(), &0.into()), "{}{}", ran.out, ran.err);
    // An overlong acknowledgement becomes a gap.
    let long = "printf 'durable-ack '; head -c 70000 /dev/zero; echo; echo x > data/f";
    let (bench, ran) = recorded(long, &[]);
    assert_eq!(ran.json()["gaps"], 1, "{}{}", ran.out, ran.err);
    let ran = bench.run(&["explore", "run.trace", "--check", "true"]).ends(4);
    assert!(ran.out.contains("in a line of more than 65536 bytes"), "{}", ran.out);
}
