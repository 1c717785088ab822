//! Checks the imports between the crate's top-level modules, from their source text.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// For each top-level module, the names that it and its children take from the crate's root.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns the first segment of each path that follows `root` in the code.
fn names_after(root: &str, code: &str) -> Vec<String> {
    let paths = code.split(root).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
        None => vec![rest],
    });
    let is_in_name = |c: &char| c.is_alphanumeric() || *c == '_';
    paths.map(|path| path.trim().chars().take_while(is_in_name).collect()).collect()
}

/// Returns the imports of a file or directory that is `depth` modules below the root, without comments and unit tests.
fn imported_by(path: &Path, depth: usize) -> Vec<String> {
    if path.is_dir() {
        let children = fs::read_dir(path).expect("a directory");
        return children.flat_map(|child| imported_by(&child.expect("an entry").path(), depth + 1)).collect();
    }
    let text = fs::read_to_string(path).expect("a source file");
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: String = code.split_inclusive('\n').filter(|line| !line.trim().starts_with("//")).collect();
    [names_after("crate::", &code), names_after(&"super::".repeat(depth), &code)].concat()
}

fn imports() -> Imports {
    let mut imports = Imports::new();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).expect("a directory") {
        let path = entry.expect("an entry").path();
        let module = path.file_stem().expect("a name").to_string_lossy();
        let others = imported_by(&path, 1).into_iter().filter(|name| *name != module);
        imports.entry(module.to_string()).or_default().extend(others);
    }
    imports
}

/// Returns the modules that import themselves through other modules.
fn in_cycles(imports: &Imports) -> Vec<&String> {
    let reaches_itself = |module: &&String| {
        let mut reached = BTreeSet::new();
        let mut pending = vec![*module];
        while let Some(next) = pending.pop() {
            pending.extend(imports.get(next).into_iter().flatten().filter(|name| reached.insert(*name)));
        }
        reached.contains(module)
    };
    imports.keys().filter(reaches_itself).collect()
}

#[test]
fn there_is_no_import_cycle() {
    assert_eq!(in_cycles(&imports()), Vec::<&String>::new());
}

#[test]
fn a_cycle_is_detected() {
    let mut imports = imports();
    imports.entry("difference".into()).or_default().insert("violation".into());
    assert_eq!(in_cycles(&imports), ["difference", "violation"]);
}

#[test]
fn only_the_runners_import_feature_tests() {
    for (module, names) in imports() {
        let is_runner = ["scoreboard", "mutants", "calls"].contains(&module.as_str());
        for feature in ["mirror", "backup", "transfer"] {
            assert!(is_runner || !names.contains(feature), "{module} imports {feature}");
        }
    }
}

/// A re-export in the crate's root would hide an import from the other checks.
#[test]
fn modules_are_imported_by_their_own_paths() {
    let imports = imports();
    let in_root = ["", "list", "number_of", "table", "observe", "oracle"];
    for (module, names) in &imports {
        for name in names {
            assert!(
                imports.contains_key(name) || in_root.contains(&name.as_str()),
                "{module} imports {name}"
            );
        }
    }
}
