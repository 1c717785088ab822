//! Checks the workspace's module layering, forbidden words, and the lengths of files. Clippy checks the other rules.
//!
//! The checks work on source text and rely on rustfmt's layout. This file is skipped, because its tables contain every
//! word that they forbid.

use std::fs;
use std::path::{Path, PathBuf};

/// A layer of the engine: its modules, and the other layers that it may use, by their first module. A file belongs to the layer
/// that lists the longest prefix of its path.
type Layer = (&'static str, &'static str);

/// What every store runs, from the bottom up.
const CORE: &[Layer] = &[
    ("sync failpoints", ""),
    // The only place that touches files.
    ("vfs", "sync"),
    // This is below `types`, because errors carry its faults.
    ("snapshot", "sync vfs"),
    ("types", "sync vfs snapshot"),
    // No file is opened here.
    ("state", "sync types"),
    ("metadata", "sync vfs types"),
    // The only one that writes segments.
    ("log", "sync vfs types state metadata"),
    ("recovery", "sync vfs snapshot types state metadata log"),
    ("inspect", "vfs snapshot types state metadata log recovery"),
    // The write path.
    ("admission", "types state log"),
    ("commit", "sync vfs types state metadata log admission"),
    ("background", "sync snapshot types metadata log admission commit"),
    ("engine", "sync vfs snapshot types state metadata log recovery inspect admission commit background"),
];

/// The optional layers, and the public interface that combines them with the core, from the bottom up.
const ABOVE_CORE: &[Layer] = &[
    ("mirror/vfs", "sync vfs types"),
    ("mirror", "sync vfs mirror/vfs snapshot types metadata log recovery engine"),
    ("backup", "sync vfs snapshot types state metadata log recovery inspect engine mirror mirror/vfs"),
    ("replica", "sync vfs snapshot types state metadata log recovery inspect engine"),
    (
        "restore",
        "sync vfs snapshot types state metadata log recovery inspect admission engine backup replica",
    ),
    ("builder", "vfs snapshot types metadata log recovery engine mirror"),
    (
        "handles replica/handle",
        "sync vfs snapshot types state metadata log inspect commit engine mirror backup restore builder",
    ),
    ("internals renamed", "sync vfs snapshot types metadata log recovery engine backup builder handles"),
];

/// A layer may use only earlier ones, so the core cannot use what is above it.
fn layers() -> impl Iterator<Item = &'static Layer> {
    CORE.iter().chain(ABOVE_CORE)
}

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
        name: "readers never write: only create, a backup's copy, recovery, log, metadata, mirror and snapshot change files",
        words: &["write_all_at", ".write_at(", ".set_len(", "vfs.remove(", "vfs.rename(", "vfs.create("],
        within: &["engine/src"],
        except: &[
            "engine/src/vfs",
            "engine/src/engine/create",
            "engine/src/backup/copy",
            "engine/src/engine/directory",
            "engine/src/log",
            "engine/src/recovery/apply",
            "engine/src/metadata",
            "engine/src/mirror",
            "engine/src/snapshot",
        ],
        everywhere: false,
    },
    Rule {
        name: "only the public handles are generic over the file system, so the engine is compiled once",
        words: &[": Vfs", ": impl Vfs", "&impl Vfs"],
        within: &["engine/src"],
        except: &[
            "engine/src/handles",
            "engine/src/replica/handle.rs",
            "engine/src/renamed.rs",
            "engine/src/internals",
            "engine/src/vfs.rs",
            "engine/src/vfs/erased.rs",
            "engine/src/vfs/mirrored.rs",
            "engine/src/snapshot/tests",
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
        except: &["engine/src/state/group_map.rs"],
        everywhere: false,
    },
    Rule {
        name: "nothing is left for later",
        words: &["TODO", "FIXME"],
        within: &["engine", "crashcheck", "tools", "bench", "fuzz"],
        except: &[],
        everywhere: true,
    },
];

const FILE_LINES: usize = 700;
/// Test files may be longer, because they are read one test at a time.
const TEST_FILE_LINES: usize = 900;

/// A source file: its path from the workspace, its text, and its code without comments and tests.
struct Source {
    path: String,
    text: String,
    code: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // An import that only serves links in the documentation is no dependency.
        let code = code.replace("#[cfg(doc)]\nuse ", "// ");
        let code: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        Self { path: path.to_owned(), text: text.to_owned(), code: code.join("\n") }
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
            Source::new(
                &name.replace(std::path::MAIN_SEPARATOR, "/"),
                &fs::read_to_string(path).expect("a readable source"),
            )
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

/// What the code names after `crate::`, as paths. An item of the crate's root is in no layer, so it cannot hide an edge.
fn edges(code: &str) -> impl Iterator<Item = String> {
    let paths = code.split("crate::").skip(1);
    let end = |c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c);
    paths.filter_map(move |rest| Some(rest.split(end).next()?.replace("::", "/")))
}

/// The name of a module's layer, and the layers that it may use.
fn layer(module: &str) -> Option<Layer> {
    let listed = layers().flat_map(|layer| layer.0.split(' ').map(move |prefix| (prefix, layer)));
    let matching = listed.filter(|(prefix, _)| is_within(module, &[prefix]));
    let (_, (modules, uses)) = matching.max_by_key(|(prefix, _)| prefix.len())?;
    Some((modules.split(' ').next()?, uses))
}

/// The edges that the table does not allow.
fn layering(source: &Source) -> Vec<String> {
    let Some(module) = source.path.strip_prefix("engine/src/").filter(|file| *file != "lib.rs") else {
        return Vec::new();
    };
    let Some((own, uses)) = layer(module) else { return vec![format!("{module} is in no layer")] };
    let is_allowed = |(name, _)| name == own || uses.split(' ').any(|allowed| allowed == name);
    let forbidden = edges(&source.code).filter(|used| !layer(used).is_some_and(is_allowed));
    forbidden.map(|used| format!("{module} may not use {used}")).collect()
}

#[test]
fn modules_use_only_their_allowed_dependencies() {
    let faults: Vec<String> = sources().iter().flat_map(layering).collect();
    check("the layering", &faults);
}

#[test]
fn the_layering_has_no_cycles() {
    let mut below: Vec<&str> = Vec::new();
    for (module, uses) in layers() {
        let above: Vec<_> = uses.split_whitespace().filter(|used| !below.contains(used)).collect();
        assert!(above.is_empty(), "{module} is listed before its dependencies {above:?}");
        below.extend(module.split(' ').next());
    }
}

#[test]
fn the_architecture_page_has_the_size_of_the_core() {
    let is_core = |path: &str| match path.strip_prefix("engine/src/").and_then(layer) {
        Some((name, _)) => CORE.iter().any(|(modules, _)| modules.split(' ').next() == Some(name)),
        None => path.starts_with("engine/format/src/"),
    };
    let lines: usize = sources()
        .iter()
        .filter(|source| is_core(&source.path) && !source.path.contains("/tests"))
        .map(|source| source.code.lines().filter(|line| !line.trim().is_empty()).count())
        .sum();
    let page = include_str!("../../docs/design/architecture.md");
    let (_, rest) = page.split_once("The core has about ").expect("the sentence");
    let stated: usize = rest.split(' ').next().unwrap().replace(',', "").parse().unwrap();
    assert!(stated.abs_diff(lines) <= lines / 20, "the page says {stated} lines, and there are {lines}");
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
    let oracle = sources.iter().find(|source| source.path == "crashcheck/testkit/src/model.rs");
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
fn files_are_short() {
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
    let faults = |path, code| layering(&Source::new(path, code)).len();
    assert_eq!(faults("engine/src/state/index.rs", "use crate::vfs::Vfs;\nuse crate::log::{a, b};\n"), 2);
    assert_eq!(faults("engine/src/mirror/vfs/dir.rs", "use crate::mirror::open;\n"), 1, "the longest prefix");
    assert_eq!(
        faults("engine/src/engine.rs", "use crate::mirror::Places;\n"),
        1,
        "the core uses an optional layer"
    );
    assert_eq!(
        faults("engine/src/engine.rs", "use crate::{Salvage};\nuse crate::Founding;\n"),
        2,
        "through the root"
    );
    assert_eq!(faults("engine/src/new.rs", ""), 1, "an unknown module");
    let tests = "// crate::vfs\n#[cfg(test)]\nmod tests { use crate::vfs; }\n";
    assert_eq!(faults("engine/src/state.rs", tests), 0, "comments and tests are not edges");
    let code = "#[cfg(test)]\nmod tests;\nuse crate::vfs;\n";
    assert_eq!(faults("engine/src/state.rs", code), 1, "code after `mod tests;` is still checked");
}
