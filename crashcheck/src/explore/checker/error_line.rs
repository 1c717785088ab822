//! Chooses the line of a program's output that says what went wrong.
//!
//! A failing program often ends with lines that explain nothing: stack frames, shutdown messages, "Aborting". A checker's
//! last line is kept unless it is such a [trailer](is_trailer), so that a checker controls its own message. In a log,
//! the choice is an uncaught panic or exception, then an error that mentions corruption, and then the first of the
//! last run of errors, because later ones are usually its consequences.

use serde_json::Value;

use crate::sandbox::pipes::last_line;

/// How many characters of a log line are quoted.
const MOST_QUOTED: usize = 300;
/// How much of a checker's last line is kept.
const MOST_LAST: usize = 8192;
/// A log line has its level among this many words at its start.
const LEVEL_WITHIN: usize = 8;
/// Errors belong to one run if at most this many other lines lie between them.
const MOST_BETWEEN: usize = 3;
/// Words that identify damaged data.
const DAMAGE: [&str; 7] = ["corrupt", "checksum", "crc", "truncated", "torn ", "damaged", "malformed"];
/// Words that suggest an error in a line without a level.
const ALARMS: [&str; 9] =
    ["panic", "fatal", "assertion", "error", "exception", "corrupt", "bad ", "failed", "cannot"];
/// Whole messages that only announce the end, without digits and punctuation at either end.
const FAREWELLS: [&str; 17] = [
    "abort",
    "aborting",
    "aborted",
    "aborted (core dumped",
    "aborting now",
    "aborting after fassert() failure",
    "aborting after invariant() failure",
    "exiting",
    "exiting now",
    "now exiting",
    "exit status",
    "exiting with code",
    "exiting jvm with code",
    "shutting down",
    "fatal assertion",
    "node.js v",
    "stack backtrace",
];
/// The starts of other messages that explain nothing.
const FILLERS: [&str; 7] = [
    "note: run with `rust_backtrace",
    "note: some details are omitted",
    "writing fatal message",
    "got signal",
    "the database system is starting up",
    "unexpected exception, exiting abnormally",
    "aborting startup due to",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Info,
    Warning,
    Error,
    Fatal,
}

impl Level {
    fn parse(word: &str) -> Option<Self> {
        Some(match word.to_ascii_lowercase().as_str() {
            "trace" | "debug" | "info" | "note" | "notice" | "log" | "system" => Self::Info,
            "warn" | "warning" => Self::Warning,
            "error" | "severe" => Self::Error,
            "fatal" | "panic" | "critical" => Self::Fatal,
            _ => return None,
        })
    }
}

/// A line of output.
struct Entry {
    level: Option<Level>,
    /// The line without its timestamp, or the message of a JSON line.
    text: String,
    /// Where the message starts in `text`.
    message: usize,
}

impl Entry {
    fn new(line: &str) -> Self {
        let line = line.trim();
        let plain = || Self { level: None, text: line.to_owned(), message: 0 };
        Self::of_json(line).or_else(|| Self::of_log(line)).unwrap_or_else(plain)
    }

    fn of_json(line: &str) -> Option<Self> {
        let json: Value = serde_json::from_str(line).ok()?;
        let field = |paths: &[&str]| paths.iter().find_map(|path| json.pointer(path)?.as_str());
        let level = match field(&["/s", "/level", "/severity"])? {
            "F" => Level::Fatal,
            "E" => Level::Error,
            "W" => Level::Warning,
            word => Level::parse(word).unwrap_or(Level::Info),
        };
        let message = field(&["/msg", "/message"])?.trim();
        let details = [
            "/attr/message/msg",
            "/attr/message",
            "/attr/error/errmsg",
            "/attr/error",
            "/attr/reason",
            "/error",
        ];
        let text = field(&details)
            .map_or_else(|| message.to_owned(), |detail| format!("{message}: {}", detail.trim()));
        Some(Self { level: Some(level), text, message: 0 })
    }

    /// Recognizes a level that is in capitals, in brackets, or the value of `level=`.
    fn of_log(line: &str) -> Option<Self> {
        let mut end = 0;
        for (index, piece) in line.split_inclusive(' ').take(LEVEL_WITHIN).enumerate() {
            let (start, word) = (end, piece.trim_end());
            end += piece.len();
            let bare = word.trim_start_matches("level=").trim_matches(['[', ']', ':']);
            let is_marked = word.starts_with(['[', 'l']) && word != bare || bare == bare.to_ascii_uppercase();
            // In a sentence, such a word is not a level.
            let is_number = |byte: u8| byte.is_ascii_digit() || byte == b'#';
            let is_time = |bytes: &[u8]| is_number(bytes[0]) && bytes[1] == b':' && is_number(bytes[2]);
            let has_stamp = line.starts_with('[') || line.as_bytes()[..start].windows(3).any(is_time);
            if let Some(level) = Level::parse(bare).filter(|_| is_marked && (index == 0 || has_stamp)) {
                let text = &line[start..];
                // Log4j puts the thread and the class between the level and the message.
                let dash = text.find(" - ").filter(|_| word == bare);
                let message = dash.map_or(piece.len(), |at| at + " - ".len());
                return Some(Self { level: Some(level), text: text.to_owned(), message });
            }
        }
        None
    }

    fn is_trailer(&self) -> bool {
        let message = self.text[self.message..].to_lowercase();
        let words = message.trim_matches(|c: char| !c.is_alphabetic());
        // The name of a program or logger may come first, as in `db: aborting`.
        let is_source = |start: &str| {
            let name = start.trim_end();
            name.ends_with([':', ']']) && !name.contains(' ') && !self.mentions(&DAMAGE)
        };
        // A lone bracket ends an object that Node.js prints after a stack trace.
        matches!(&*self.text, "" | "}")
            || self.is_frame()
            || FAREWELLS.contains(&words)
            || FAREWELLS.iter().filter_map(|farewell| words.strip_suffix(farewell)).any(is_source)
            || words.contains(" got signal")
            || FILLERS.iter().any(|filler| words.starts_with(filler))
    }

    /// Whether it belongs to a stack trace of Java, Node.js, Rust or Go.
    fn is_frame(&self) -> bool {
        let text = self.text.trim_end_matches(" {");
        let ends_in_number = text.ends_with(|c: char| c.is_ascii_digit() || c == '#');
        let is_call = text.contains('(') && text.ends_with([')', ']']) && text.contains(['.', ':']);
        (text.starts_with("at ")
            && (is_call || (ends_in_number && text.contains(':') && !text[3..].contains(' '))))
            || (text.starts_with("... ") && (text.ends_with(" more") || text.ends_with(" omitted")))
            || ((text.contains(".go:") || text.contains(".s:"))
                && text.split(' ').skip(1).all(|word| word.contains(['+', '='])))
    }

    fn mentions(&self, words: &[&str]) -> bool {
        let text = self.text.to_lowercase();
        words.iter().any(|word| text.contains(word))
    }
}

/// Whether a line explains nothing when it is the last. Its numbers may have been replaced by `#`.
pub(crate) fn is_trailer(line: &str) -> bool {
    let entry = Entry::new(line);
    // A checker's own message may start with a level, but has no timestamp.
    entry.is_trailer() || (entry.level == Some(Level::Info) && entry.text != line.trim())
}

/// The message in a checker's standard error.
pub(crate) fn of_checker(errors: &[u8]) -> Option<String> {
    let last = last_line(&errors[errors.len().saturating_sub(MOST_LAST)..])?;
    if is_trailer(&last) { of_log(&String::from_utf8_lossy(errors)) } else { Some(last) }
}

/// The line of a log that most likely explains why the program stopped.
pub(super) fn of_log(output: &str) -> Option<String> {
    let entries: Vec<Entry> = output.lines().filter(|line| !line.trim().is_empty()).map(Entry::new).collect();
    let telling = || entries.iter().filter(|entry| !entry.is_trailer());
    let alarm =
        |word: &&str| telling().rfind(|entry| entry.level != Some(Level::Info) && entry.mentions(&[word]));
    let line = uncaught(&entries).or_else(|| {
        let entry = logged_error(&entries)
            .or_else(|| ALARMS.iter().find_map(alarm))
            .or_else(|| telling().rfind(|entry| entry.level != Some(Level::Info)))
            .or_else(|| telling().next_back())
            .or(entries.last());
        entry.map(|entry| entry.text.clone())
    })?;
    Some(line.chars().take(MOST_QUOTED).collect())
}

/// The message of the last panic or exception, unless the program logged an error of its own afterwards.
fn uncaught(entries: &[Entry]) -> Option<String> {
    for (at, entry) in entries.iter().enumerate().rev() {
        let (text, before, after) = (&entry.text, &entries[..at], &entries[at + 1..]);
        if entry.level >= Some(Level::Error) && !entry.is_trailer() {
            return None;
        }
        if let Some((_, place)) = text.split_once(" panicked at ").filter(|_| text.starts_with("thread ")) {
            let message = after.first().filter(|_| place.ends_with(':')).map_or("", |next| &next.text);
            return Some(format!("panicked at {place} {message}").trim_end().to_owned());
        }
        if text.starts_with("panic: ") || text.starts_with("fatal error: ") {
            return Some(text.clone());
        }
        let name = text.trim_start_matches("Caused by: ").split([':', ' ']).next().unwrap_or_default();
        let is_exception =
            name.ends_with("Error") || name.ends_with("Exception") || text.starts_with("Exception in ");
        let is_traced = after.first().is_some_and(Entry::is_frame)
            || before.iter().rev().take(4).any(|entry| entry.text.starts_with("File \""));
        // An exception that was logged below the level of an error has been handled, if the log goes on.
        let is_handled = || {
            let heading =
                before.iter().rfind(|entry| !entry.is_frame() && !entry.text.contains("Exception:"));
            heading.and_then(|entry| entry.level).is_some_and(|level| level < Level::Error)
                && after.iter().any(|entry| entry.level.is_some())
        };
        if is_exception && is_traced && !is_handled() {
            return Some(text.trim_start_matches("Caused by: ").to_owned());
        }
    }
    None
}

/// The most telling of the lines with the level of an error.
fn logged_error(entries: &[Entry]) -> Option<&Entry> {
    let mut errors: Vec<(usize, &Entry)> = entries.iter().enumerate().collect();
    errors.retain(|(_, entry)| entry.level >= Some(Level::Error) && !entry.is_trailer());
    let last_run = errors.chunk_by(|(one, _), (next, _)| next - one <= MOST_BETWEEN + 1).next_back()?;
    let damage = errors.iter().find(|(_, entry)| entry.mentions(&DAMAGE));
    damage.or(last_run.first()).map(|(_, entry)| *entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of a program, and the line that explains it.
    const CASES: [(&str, &str); 14] = [
        ("row 3 is lost\nAborting\n\n", "row 3 is lost"),
        ("Aborting\n", "Aborting"),
        ("ERROR:root:no header\nERROR:root:Aborting\n", "ERROR:root:no header"),
        ("db: no header\ndb: aborting.\n", "db: no header"),
        (
            "[main] ERROR a.Log - No snapshot\n[main] ERROR a.Utils - Exiting JVM with code 1\n",
            "ERROR a.Log - No snapshot",
        ),
        (
            "2026-01-02 10:00:00 0 [ERROR] Can't open the plugin table\n\
             2026-01-02 10:00:00 0 [Note] a\n2026-01-02 10:00:00 0 [Note] b\n\
             2026-01-02 10:00:00 0 [Note] c\n2026-01-02 10:00:00 0 [Note] d\n\
             2026-01-02 10:00:01 0 [ERROR] InnoDB: Missing FILE_CHECKPOINT\n\
             2026-01-02 10:00:01 0 [Note] InnoDB: Starting shutdown...\n\
             2026-01-02 10:00:01 0 [ERROR] Unknown/unsupported storage engine: InnoDB\n\
             2026-01-02 10:00:01 0 [ERROR] Aborting\n",
            "[ERROR] InnoDB: Missing FILE_CHECKPOINT",
        ),
        (
            r#"{"s":"E","msg":"WiredTiger error","attr":{"error":0,"message":"read checksum error"}}
               {"s":"F","msg":"Fatal assertion","attr":{"msgid":50853}}
               {"s":"F","msg":"\n\n***aborting after fassert() failure\n\n"}
               {"s":"I","msg":"Frame","attr":{"frame":{"s":"fatalError"}}}"#,
            "WiredTiger error: read checksum error",
        ),
        (
            "2026-01-02 10:00:00,1 [myid:] - WARN  [main:Cnxn@1] - Closed\njava.io.EOFException: probe\n\tat a.B.c(B.java:1)\n\
             2026-01-02 10:00:00,2 [myid:] - ERROR [main:Main@9] - Unexpected exception, exiting abnormally\n\
             java.io.IOException: Unable to load\n\tat a.B.c(B.java:1)\n\
             Caused by: java.io.IOException: CRC check failed\n\tat a.B.d(B.java:2)\n\t... 3 more\n\
             2026-01-02 10:00:00,3 [myid:] - ERROR [main:Utils@4] - Exiting JVM with code 1\n",
            "java.io.IOException: CRC check failed",
        ),
        (
            "Traceback (most recent call last):\n  File \"s.py\", line 3, in load\n    raise KeyError(1)\nKeyError: 1\nexiting\n",
            "KeyError: 1",
        ),
        (
            "panic: page 3 is free\n\ngoroutine 1 [running]:\nmain.main()\n\t/src/main.go:9 +0x1d\nexit status 2\n",
            "panic: page 3 is free",
        ),
        (
            "panic: short read\n\ngoroutine 1 [running]:\nmain.main()\n\t/src/main.go:9 +0x1d\n",
            "panic: short read",
        ),
        (
            "thread 'main' (7) panicked at src/main.rs:2:5:\nno header\n\
             note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n",
            "panicked at src/main.rs:2:5: no header",
        ),
        (
            "SyntaxError: Unexpected end of JSON input\n    at JSON.parse (<anonymous>)\n\nNode.js v20.1.0\n",
            "SyntaxError: Unexpected end of JSON input",
        ),
        ("PANIC: no checkpoint\nFATAL: the database system is starting up\n", "PANIC: no checkpoint"),
    ];

    #[test]
    fn the_line_that_tells_the_error_is_chosen() {
        for (output, expected) in CASES {
            assert_eq!(of_log(output).as_deref(), Some(expected));
            assert_eq!(of_checker(output.as_bytes()).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_checker_keeps_its_own_last_line() {
        for last in [
            "row 3 is lost",
            "at 4096: wrong byte",
            "LOG is empty",
            "transaction 3: aborted",
            "key 3: INFO is missing",
            "17",
        ] {
            let errors = format!("ERROR: recovered from a torn tail\n{last}\n");
            assert_eq!(of_checker(errors.as_bytes()).as_deref(), Some(last));
        }
    }
}
