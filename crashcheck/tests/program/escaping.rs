//! Untrusted text must be escaped, so that it cannot control a terminal, break a report or forge a line of output.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread;

use super::fixture::me;
use crate::common::{Fixture, Ran};

/// Names with control characters, a newline, a direction override and invalid UTF-8.
const DIR: &[u8] = b"d\x1b[31m\xe2\x80\xaed";
const OLD: &[u8] = b"a\x1b[31m\nFAIL: forged\x7f\xc2\x85<&\"'\xff";
const NEW: &[u8] = b"b\t\r\x1b]0;title\x07\xef\xbf\xbe\xe2\x80\xa8";
const TRACE: &[u8] = b"run\x1b[31m\xff.trace";
/// The program's acknowledgement.
const ACK: &str = "one\x1b[2J\u{202e}\0\u{9b}31m\u{feff}";

/// The last line of the checker's stderr.
const MESSAGE: &[u8] = b"lost\0\x1b[31m \xe2\x80\xae<&> ]]> \xef\xbf\xbe\xef\xbf\xbf\x7f\\ \xff";

/// A thread with such a name makes such files.
pub(crate) fn write_odd(dir: &Path) -> io::Result<()> {
    let dir = dir.join(OsStr::from_bytes(DIR));
    let work = move || -> io::Result<()> {
        fs::create_dir(&dir)?;
        File::open(dir.parent().expect("it has one"))?.sync_all()?;
        let (old, new) = (dir.join(OsStr::from_bytes(OLD)), dir.join(OsStr::from_bytes(NEW)));
        File::create(&old)?.write_all(b"new")?;
        fs::rename(&old, &new)?;
        std::os::unix::fs::symlink(OsStr::from_bytes(OLD), dir.join("link"))?;
        println!("durable-begin {ACK}");
        println!("durable-ack {ACK}");
        io::stdout().flush()
    };
    thread::Builder::new().name("\x1b[31mevil".to_owned()).spawn(work)?.join().expect("it does not panic")
}

/// Asks for what was acknowledged.
pub(crate) fn check_odd(dir: &Path) -> io::Result<()> {
    let acks = fs::read_to_string(std::env::var_os("CRASHCHECK_ACKS").unwrap_or_default())?;
    assert!(acks.is_empty() || acks == format!("{ACK}\n"), "{acks:?}");
    let file = dir.join(OsStr::from_bytes(DIR)).join(OsStr::from_bytes(NEW));
    let read = fs::read(&file).unwrap_or_default();
    if !acks.is_empty() && read != b"new" || file.exists() && read.is_empty() {
        io::stderr().write_all(MESSAGE)?;
        std::process::exit(1);
    }
    Ok(())
}

/// Fails on any control character other than a newline, and on zero-width characters.
#[track_caller]
fn harmless(what: &str, bytes: &[u8]) {
    let text = std::str::from_utf8(bytes).unwrap_or_else(|e| panic!("{what}: {e}"));
    let is_obeyed = |c: char| {
        c.is_control() && c != '\n'
            || matches!(u32::from(c), 0xad | 0x61c | 0x200b..=0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0xfeff)
            || matches!(u32::from(c), 0xe000..=0xf8ff | 0xfff9..=0xfffb | 0xfffe | 0xffff)
    };
    let at = text.char_indices().find(|(_, c)| is_obeyed(*c));
    assert!(at.is_none(), "{what}: {at:?} of {text:?}");
    assert!(!text.lines().any(|line| line.starts_with("FAIL: forged")), "{what}: {text}");
}

/// Runs the command, and checks both streams.
fn run(fixture: &Fixture, arguments: &[&OsStr]) -> Ran {
    let output = fixture.command(&[]).args(arguments).output().unwrap();
    harmless("standard output", &output.stdout);
    harmless("standard error", &output.stderr);
    output.into()
}

fn words<'w>(words: &[&'w str]) -> Vec<&'w OsStr> {
    words.iter().map(|word| OsStr::new(*word)).collect()
}

pub(crate) fn control_characters_never_reach_the_output() {
    let fixture = Fixture::new();
    let (me, trace) = (me(), OsStr::from_bytes(TRACE));
    let check = format!("{me} check-odd-words data");
    let command = words(&["--", &me, "odd-words", "data", "\x1b[31m\n\u{202e}"]);
    for json in [words(&[]), words(&["--json"])] {
        fixture.clear_data();
        let head = words(&["record", "--quiet", "--dir", "data", "-o"]);
        run(&fixture, &[&head[..], &[trace], &json, &command].concat()).ends(0);
    }
    let ran = run(&fixture, &[OsStr::new("show"), trace]);
    ran.out_has("the rename of d\\x1b[31m\\u{202e}d/a\\x1b[31m\\nFAIL: forged\\x7f\\u{85}<&\"'\\xff to ")
        .out_has("ack one\\x1b[2J\\u{202e}\\x00\\u{9b}31m\\u{feff}");
    let explore = [&[OsStr::new("explore"), trace][..], &words(&["--check", &check])].concat();
    let reports =
        words(&["--html", "page.html", "--junit", "junit.xml", "--baseline", "known\x1b.json", "--json"]);
    let ran = run(&fixture, &[&explore[..], &reports].concat()).ends(1);
    let ran = ran.out_has(": lost\\x00\\x1b[31m \\u{202e}<&> ]]> \\u{fffe}\\u{ffff}\\x7f\\\\ \u{fffd}\n");
    let class = &ran.json()["classes"][0];
    assert_eq!(
        class["symptom"].as_str(),
        Some(&*String::from_utf8_lossy(MESSAGE)),
        "JSON has the words themselves"
    );
    for name in ["page.html", "junit.xml", "known\x1b.json"] {
        harmless(name, fixture.read(name).as_bytes());
    }
    let junit = fixture.read("junit.xml");
    // Well-formedness for arbitrary text is tested with the JUnit writer.
    assert!(junit.contains("<failure "), "{junit}");
    // The second time, all of it is known.
    run(&fixture, &[&explore[..], &reports].concat()).ends(0);
    shown_again(&fixture, class["id"].as_str().unwrap(), trace, &fixture.read("page.html"));
    let head = [&[OsStr::new("mutate-syncs"), trace][..], &words(&["--check", &check, "--json"])].concat();
    run(&fixture, &head);
    fixture.clear_data();
    let head = words(&["fault", "--dir", "data", "--call", "rename", "--error", "EIO", "--check", &check]);
    run(&fixture, &[&head[..], &command].concat());
    run(&fixture, &words(&["explore", "no\x1b[31m\nFAIL: forged", "--check", "true"])).ends(3);
    run(&fixture, &words(&["explore", "--\x1b[31m\u{202e}", "--check", "true"])).ends(2);
}

/// The report's replay command works when pasted into a shell.
fn shown_again(fixture: &Fixture, id: &str, trace: &OsStr, page: &str) {
    let ran =
        run(fixture, &[&words(&["replay", id])[..], &[trace], &words(&["--into", "laid\x1b[31m"])].concat());
    assert_eq!(ran.code, 0, "{}{}", ran.out, ran.err);
    let line = format!("crashcheck replay {id} $'run\\033[31m\\377.trace' --into state");
    assert!(page.contains(&line), "{line} is not in {page}");
}
