//! Checkers and programs with excessive, missing or unsolicited output must be handled in bounded time and memory.

use super::fixture::play;
use crate::common::Fixture;

/// Runs a checker, and expects exit code 3 with a given message.
fn refused(fixture: &Fixture, check: &str, options: &[&str], message: &str) {
    let head = ["explore", "run.trace", "--check", check];
    fixture.run(&[&head, options].concat()).ends(3).prints(message);
}

/// The request is larger than the pipe's buffer.
pub(crate) fn checker_that_does_not_read_times_out() {
    let long = "long=$(head -c 40000 /dev/zero | tr '\\0' x); \
                for i in 1 2 3; do echo $i > data/f; echo \"durable-ack $long\"; done";
    let fixture = Fixture::new();
    fixture.record_shell(&["--quiet"], long).ends(0).json_has("acks", 3);
    let limit = ["--persistent", "--check-limit", "300"];
    let message = "no answer within 300 ms: the checker does not read its standard input";
    refused(&fixture, "sleep 600", &limit, message);
    // A checker that reads but never answers.
    refused(&fixture, "cat > /dev/null; sleep 600", &limit, "no answer within 300 ms\n");
}

/// A second answer would be mistaken for that of the next state.
pub(crate) fn unsolicited_answer_is_rejected() {
    let fixture = Fixture::of("publish");
    let message = "an unsolicited answer";
    refused(&fixture, &play("serve-twice"), &["--persistent"], message);
    refused(&fixture, &play("serve-before"), &["--persistent"], message);
}

/// Endless answers, stdout and stderr.
pub(crate) fn checker_output_is_bounded() {
    let fixture = Fixture::of("publish");
    for (check, options, message) in [
        ("read line; cat /dev/zero", &["--persistent"][..], "the answer is longer than 1048576 bytes"),
        (
            "read line; cat /dev/zero >&2",
            &["--persistent", "--check-limit", "300"],
            "no answer within 300 ms",
        ),
        ("yes no answer", &["--persistent"], "an unsolicited answer"),
        ("yes", &["--expect", "log"], "it printed more than 67108864 bytes"),
        ("yes >&2", &["--check-limit", "300"], "no answer within 300 ms"),
    ] {
        refused(&fixture, check, options, message);
    }
}

/// A recorded program's output is forwarded, and long lines use bounded memory.
pub(crate) fn program_output_is_bounded() {
    let fixture = Fixture::new();
    fixture.record_shell(&["--quiet", "--time-limit", "1"], "yes").ends(4);
    let zeros = "head -c 100000000 /dev/zero; echo; echo x > data/f; echo durable-ack done";
    fixture.record_shell(&["--quiet"], zeros).ends(0).json_has("acks", 1).json_has("gaps", 0);
    // An overlong acknowledgement becomes a gap.
    let long = "printf 'durable-ack '; head -c 70000 /dev/zero; echo; echo x > data/f";
    fixture.record_shell(&["--quiet"], long).json_has("gaps", 1);
    let ran = fixture.run(&["explore", "run.trace", "--check", "true"]).ends(4);
    ran.out_has("announcement exceeds 65536 bytes");
}
