//! Checks the workspace's module layering, forbidden words, and the lengths of files and functions.
//!
//! The checks work on source text and rely on rustfmt's layout. This file is skipped, because its tables contain every
//! word that they forbid.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of the format crate. They cannot open a file, so every module may use them.
const FORMAT: &[&str] =
    &["application", "checksum", "control", "frame", "record", "segment", "space", "state", "types"];

/// Each module of the engine, from the bottom up, with the other modules that it may use. Every module must be listed.
const LAYERS: &[(&str, &str)] = &[
    // Leaves.
    ("caveat", ""),
    ("group_map", ""),
    ("failpoints", ""),
    ("mirror_types", ""),
    ("report", "caveat mirror_types"),
    ("salvage_report", "report"),
    ("sync", ""),
    // The only place that touches files.
    ("vfs", "caveat failpoints mirror_types sync"),
    // Snapshot files. This is below `error`, because errors carry its faults.
    ("snapshot", "failpoints sync vfs"),
    ("error", "report salvage_report mirror_types snapshot vfs"),
    ("options", "error mirror_types"),
    ("status", "report mirror_types"),
    // Pure: no file is opened here.
    ("transition", "group_map"),
    ("compression", "sync"),
    ("index", "group_map report"),
    ("submit", "group_map error failpoints transition vfs"),
    // Segment readers and the small metadata files.
    ("footer", "vfs"),
    ("window", "vfs"),
    ("highwater", "error sync vfs"),
    ("audit_log", "error failpoints sync vfs"),
    ("identity", "error failpoints vfs"),
    ("guard", "error vfs"),
    ("quarantine", "error vfs"),
    // The only one that writes segments.
    (
        "log",
        "group_map compression error audit_log footer highwater index options failpoints quarantine window status sync \
         transition vfs",
    ),
    // Recovery: scan, decide, apply.
    (
        "recovery",
        "error audit_log footer highwater identity index log options failpoints quarantine report window \
         snapshot transition vfs",
    ),
    ("create", "error audit_log recovery highwater identity log options failpoints snapshot vfs"),
    // Mirrors: choosing a member, repair and resync.
    (
        "mirror",
        "error audit_log highwater identity log options failpoints quarantine recovery report mirror_types \
         snapshot sync vfs",
    ),
    // The read-only handle.
    (
        "inspect",
        "compression error audit_log footer identity index log recovery report window snapshot status vfs",
    ),
    // Backups and checkpoints.
    (
        "backup",
        "error audit_log footer highwater identity index inspect failpoints recovery report window \
         snapshot sync vfs",
    ),
    // The write path, from the bottom up.
    ("store_lock", "error identity failpoints sync vfs"),
    ("admission", "error log options failpoints report submit vfs"),
    ("commit", "admission error log options failpoints store_lock submit sync vfs"),
    (
        "background",
        "admission commit error audit_log highwater log options failpoints snapshot status sync vfs",
    ),
    // The writable handle.
    (
        "engine",
        "admission background backup inspect commit compression create error audit_log guard identity index log mirror \
         options failpoints quarantine recovery report mirror_types snapshot status store_lock submit sync vfs",
    ),
    // A new store from a damaged one.
    (
        "salvage",
        "backup caveat compression create engine error audit_log identity index inspect options recovery report \
         salvage_report snapshot transition vfs window",
    ),
    // What the adapters' supervisors share, and the first store of a new cluster.
    ("replica", "engine error recovery report snapshot submit sync vfs"),
    ("founding", "audit_log backup engine error replica salvage salvage_report vfs"),
    // The interface for checkers and fuzzers.
    (
        "internals",
        "engine error audit_log recovery footer highwater identity inspect log options failpoints quarantine \
         window snapshot sync vfs",
    ),
];

/// Words that are allowed only in some files.
struct Rule {
    name: &'static str,
    words: &'static [&'static str],
    /// Paths, from the workspace, that the rule looks at.
    within: &'static [&'static str],
    /// Paths where the words are allowed.
    except: &'static [&'static str],
    /// Whether comments and tests inside a source file count too.
    everywhere: bool,
}

const RULES: &[Rule] = &[
    Rule {
        name: "only vfs/os touches std::fs",
        words: &["std::fs", "fs2::", " File::open("],
        within: &["engine/src"],
        except: &["engine/src/vfs/os"],
        everywhere: false,
    },
    Rule {
        name: "only vfs/os is unsafe, an allocator that counts, a test that forks, the mapping of a sealed recording, seccomp notification, recorded programs and checkers that use a mapping or a ring, a ring that is measured, and a peer's open",
        words: &["unsafe {", "unsafe fn", "unsafe impl", "#[unsafe("],
        within: &["engine", "crashcheck", "tools", "bench", "fuzz"],
        except: &[
            "engine/src/vfs/os",
            "engine/tests/claims.rs",
            "engine/tests/forked.rs",
            "crashcheck/src/explore/footprint/notify.rs",
            "crashcheck/src/trace/shared.rs",
            "crashcheck/src/trace/state_dir/tests.rs",
            "crashcheck/tests/program/roles.rs",
            "crashcheck/tests/witnesses",
            "bench/peers/src/more/heed.rs",
            "bench/src/ring.rs",
        ],
        everywhere: true,
    },
    Rule {
        name: "readers never write: only create, a backup's copy, recovery, log, identity, guard, highwater, audit_log, quarantine, mirror and snapshot change files",
        words: &["write_all_at", ".write_at(", ".set_len(", "vfs.remove(", "vfs.rename(", "vfs.create("],
        within: &["engine/src"],
        except: &[
            "engine/src/vfs",
            "engine/src/create",
            "engine/src/backup/copy",
            "engine/src/log",
            "engine/src/recovery/apply.rs",
            "engine/src/identity",
            "engine/src/guard.rs",
            "engine/src/highwater",
            "engine/src/audit_log",
            "engine/src/quarantine",
            "engine/src/mirror",
            "engine/src/snapshot",
        ],
        everywhere: false,
    },
    Rule {
        name: "no clock decides anything",
        words: &["Instant::now", "SystemTime"],
        within: &["engine/src", "crashcheck/core/src"],
        // Clocks serve `write_timeout`, the timing of fsyncs and stalls, and the pool's time budget. No file content or
        // decision about a file depends on them.
        except: &[
            "engine/src/background",
            "engine/src/engine/throttle.rs",
            "engine/src/engine/write.rs",
            "engine/src/commit",
            "engine/src/log/segments.rs",
            "crashcheck/core/src/pool.rs",
        ],
        everywhere: false,
    },
    Rule {
        name: "no hash order in logic",
        words: &["HashMap<", "HashSet<", "HashMap::", "HashSet::"],
        within: &["engine/src"],
        // It exposes its contents only in order of group id.
        except: &["engine/src/group_map.rs"],
        everywhere: false,
    },
    Rule {
        name: "a planted bug is switched on by the checker's wrapper alone",
        words: &["fn planted("],
        within: &["engine", "crashcheck", "tools", "bench", "fuzz"],
        except: &[
            "engine/src/vfs.rs",
            "crashcheck/seawall/src/inject.rs",
            "engine/src/snapshot/tests/bugs.rs",
            "engine/tests/schedules.rs",
        ],
        everywhere: true,
    },
    Rule {
        name: "a lint is silenced with `expect`, which fails once it is not needed",
        words: &["#[allow(", "#![allow("],
        within: &["engine", "crashcheck", "tools", "bench", "fuzz"],
        // Whether its lints fire depends on the version of openraft, so `expect` would fail with one of them.
        except: &["engine/conformance/src/suite_0_10.rs"],
        everywhere: true,
    },
    Rule {
        name: "nothing is left for later",
        words: &["TODO", "FIXME", "todo!(", "unimplemented!("],
        within: &["engine", "crashcheck", "tools", "bench", "fuzz"],
        except: &[],
        everywhere: true,
    },
];

const FILE_LINES: usize = 700;
/// Test files may be longer, because they are read one test at a time.
const TEST_FILE_LINES: usize = 900;
const FUNCTION_LINES: usize = 80;
/// The qualifiers that can precede `fn`.
const MODIFIERS: &[&str] = &["pub", "pub(crate)", "pub(super)", "const", "async", "unsafe"];

/// A source file: its path from the workspace, its text, and its code without comments and tests.
struct Source {
    path: String,
    text: String,
    code: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        Self { path: path.to_owned(), text: text.to_owned(), code: code.join("\n") }
    }

    /// The module of the engine that the file belongs to, if it does.
    fn module(&self) -> Option<&str> {
        let name = self.path.strip_prefix("engine/src/")?.strip_suffix(".rs")?;
        Some(name.split('/').next().unwrap_or(name))
    }
}

fn is_within(path: &str, places: &[&str]) -> bool {
    places.iter().any(|place| {
        path.strip_prefix(place).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '.']))
    })
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut paths: Vec<PathBuf> = Vec::new();
    for package in ["engine", "crashcheck", "tools", "bench", "fuzz"] {
        collect(&root.join(package), &mut paths);
    }
    let sources: Vec<Source> = paths
        .iter()
        .map(|path| {
            let name = path.strip_prefix(root).expect("within the workspace").to_str().expect("UTF-8");
            Source::new(name, &fs::read_to_string(path).expect("a readable source"))
        })
        .filter(|source| source.path != "engine/tests/style.rs")
        .collect();
    assert!(sources.len() > 20, "the walk found the workspace");
    sources
}

fn collect(dir: &Path, paths: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    let mut entries: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() && !path.ends_with("target") {
            collect(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

/// Fails with every line that breaks a rule.
#[track_caller]
fn check(rule: &str, faults: &[String]) {
    assert!(faults.is_empty(), "{rule}:\n  {}", faults.join("\n  "));
}

/// The lines that contain a word forbidden in this file.
fn words(rule: &Rule, source: &Source) -> Vec<String> {
    if !is_within(&source.path, rule.within) || is_within(&source.path, rule.except) {
        return Vec::new();
    }
    let text = if rule.everywhere { &source.text } else { &source.code };
    text.lines()
        .filter(|line| rule.words.iter().any(|word| line.contains(word)))
        .map(|line| format!("{}: {}", source.path, line.trim()))
        .collect()
}

/// The modules that the code names after `crate::`, in braces too.
fn edges(code: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::") {
        let rest = &code[at + "crate::".len()..];
        let names = match rest.strip_prefix('{') {
            Some(list) => list.split('}').next().unwrap_or_default().split(',').collect(),
            None => vec![rest],
        };
        for name in names {
            let name = name.trim_start();
            let end = name.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(name.len());
            if name.starts_with(|c: char| c.is_ascii_lowercase()) {
                found.push(&name[..end]);
            }
        }
    }
    found
}

/// The edges that the table does not allow.
fn layering(source: &Source) -> Vec<String> {
    let Some(module) = source.module().filter(|module| *module != "lib") else { return Vec::new() };
    let table: BTreeMap<_, _> = LAYERS.iter().copied().collect();
    let Some(allowed) = table.get(module) else {
        return vec![format!("{}: module {module} is not in the table", source.path)];
    };
    edges(&source.code)
        .into_iter()
        .filter(|used| *used != module && !FORMAT.contains(used))
        .filter(|used| !allowed.split(' ').any(|allowed| allowed == *used))
        .map(|used| format!("{}: {module} may not use {used}", source.path))
        .collect()
}

/// The functions over the limit: from the line of `fn` to the brace at the same indentation.
fn long_functions(source: &Source) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut long = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let before = line.split_whitespace().take_while(|word| *word != "fn").collect::<Vec<_>>();
        let is_function = line.contains("fn ") && before.iter().all(|word| MODIFIERS.contains(word));
        if !is_function {
            continue;
        }
        let close = format!("{}}}", " ".repeat(indent));
        let length = lines[start..].iter().position(|line| *line == close).map_or(1, |n| n + 1);
        if length > FUNCTION_LINES {
            long.push(format!("{}:{}: {length} lines", source.path, start + 1));
        }
    }
    long
}

#[test]
fn modules_use_only_their_allowed_dependencies() {
    let faults: Vec<String> = sources().iter().flat_map(layering).collect();
    check("the layering", &faults);
}

#[test]
fn the_layering_has_no_cycles() {
    let mut below: Vec<&str> = Vec::new();
    for (module, uses) in LAYERS {
        let above: Vec<_> = uses.split_whitespace().filter(|used| !below.contains(used)).collect();
        assert!(above.is_empty(), "{module} is listed before its dependencies {above:?}");
        below.push(module);
    }
}

#[test]
fn restricted_words_appear_only_in_allowed_files() {
    let sources = sources();
    for rule in RULES {
        let faults: Vec<String> = sources.iter().flat_map(|source| words(rule, source)).collect();
        check(rule.name, &faults);
    }
}

#[test]
fn the_oracle_imports_only_plain_types() {
    let sources = sources();
    let oracle = sources.iter().find(|source| source.path == "crashcheck/seawall/src/oracle.rs");
    let oracle = oracle.expect("the oracle has a file of its own");
    let uses: Vec<&str> = oracle.code.split("seawall").skip(1).collect();
    assert!(!uses.is_empty(), "the oracle uses the engine's types");
    let faults: Vec<String> = uses
        .iter()
        .filter(|rest| !rest.starts_with("_format::types"))
        .map(|rest| format!("seawall{}", rest.lines().next().unwrap_or_default()))
        .collect();
    check("the oracle imports the engine's plain types and nothing else", &faults);
}

#[test]
fn every_file_has_a_module_comment() {
    let faults: Vec<String> = sources()
        .iter()
        .filter(|source| !source.text.starts_with("//! "))
        .map(|source| source.path.clone())
        .collect();
    check("a file begins with a header", &faults);
}

#[test]
fn files_and_functions_are_short() {
    let sources = sources();
    let files: Vec<String> = sources
        .iter()
        .map(|source| (source, source.text.lines().count()))
        .filter(|(source, lines)| {
            *lines > if source.path.contains("/tests/") { TEST_FILE_LINES } else { FILE_LINES }
        })
        .map(|(source, lines)| format!("{}: {lines} lines", source.path))
        .collect();
    check("a file has at most 700 lines, one of tests 900", &files);
    let long: Vec<String> = sources.iter().flat_map(long_functions).collect();
    println!("functions over {FUNCTION_LINES} lines: {}, allowed: none", long.len());
    assert!(long.is_empty(), "split these:\n  {}", long.join("\n  "));
}

#[test]
fn the_checks_can_fail() {
    for rule in RULES {
        let place = rule.within[0];
        for word in rule.words {
            let source = Source::new(&format!("{place}/x.rs"), &format!("fn f() {{ {word} }}\n"));
            assert_eq!(words(rule, &source).len(), 1, "{}: {word}", rule.name);
        }
    }
    let source = Source::new("engine/src/index.rs", "use crate::vfs::Vfs;\nuse crate::{types::Term, log};\n");
    assert_eq!(layering(&source).len(), 2, "index may use neither vfs nor log");
    assert_eq!(layering(&Source::new("engine/src/new.rs", "")).len(), 1, "an unknown module");
    let body = "    step();\n".repeat(FUNCTION_LINES);
    let source = Source::new("engine/src/x.rs", &format!("pub(crate) fn f<T>(t: T) {{\n{body}}}\n"));
    assert_eq!(long_functions(&source).len(), 1, "a function of 82 lines");
    let source =
        Source::new("engine/src/x.rs", "// crate::vfs\n#[cfg(test)]\nmod tests { use crate::vfs; }\n");
    assert_eq!(edges(&source.code), Vec::<&str>::new(), "comments and tests are not edges");
    let source = Source::new("engine/src/x.rs", "#[cfg(test)]\nmod tests;\nuse crate::vfs;\n");
    assert_eq!(edges(&source.code), ["vfs"], "code after `mod tests;` is still checked");
}
