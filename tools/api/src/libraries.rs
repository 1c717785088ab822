//! The Rust interface of the libraries, from rustdoc's JSON.
//!
//! A listing has a line for each public item, so a removed or changed item shows as a missing line. An addition breaks
//! callers too if they can name every member: the fields of an exhaustive struct or variant, the variants of an exhaustive
//! enum, the required items of a trait. Each of those has one more line with all its members, which an addition changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::releases::Release;
use crate::{Lines, hidden, read};

/// The libraries that promise an interface.
const LIBRARIES: &[&str] = &[
    "crashcheck_core",
    "seawall",
    "seawall_archive",
    "seawall_conformance",
    "seawall_format",
    "seawall_migrate",
    "seawall_monitor",
    "seawall_openraft",
    "seawall_raft",
];

/// Of the traits that the compiler implements, only `Send` and `Sync` are listed.
const UNLISTED: &[&str] = &["::Freeze for ", "Unpin for ", "UnwindSafe for ", "::StructuralPartialEq for "];

/// Released names that are now aliases, and their current names. A test uses each alias.
const RENAMED: &[(&str, &str)] = &[
    ("seawall::Witness", "seawall::RollbackGuard"),
    // Rustdoc gives this hidden trait its path only when it includes hidden items.
    (" as HasMembership>", " as seawall_conformance::suite_0_10::HasMembership>"),
    // Other libraries' listings name the engine's types by these private modules.
    ("seawall::error::", "seawall::types::error::"),
    ("seawall::options::", "seawall::types::options::"),
    ("seawall::report::", "seawall::types::report::"),
    ("seawall::engine::Engine", "seawall::handles::engine::Engine"),
    ("seawall::engine::builder::", "seawall::builder::"),
    ("seawall::engine::snapshots::", "seawall::handles::snapshot::"),
    ("seawall::engine::transfer::", "seawall::handles::transfer::"),
    ("seawall::inspect::Records", "seawall::handles::store::Records"),
    ("seawall::snapshot::reader::", "seawall::handles::snapshot::"),
    ("seawall::replica::founding::Founding", "seawall::handles::restore::Founding"),
    ("seawall::restore::founding::Founding", "seawall::handles::restore::Founding"),
];

/// Where the standard library defined these items when the releases were listed, and where it does now.
const MOVED: &[(&str, &str)] = &[
    ("std::io::error::", "core::io::error::"),
    ("std::io::BufRead", "alloc::io::buf_read::BufRead"),
    ("std::io::IoSlice", "core::io::io_slice::IoSlice"),
    ("std::io::Read", "alloc::io::read::Read"),
    ("std::io::Seek", "core::io::seek::Seek"),
    ("std::io::Write", "core::io::write::Write"),
];

/// The methods that `derive` writes. The releases' listings have the type's path where these have `Self`.
const DERIVED: &[&str] = &[
    "clone(&self) -> Self",
    "cmp(&self, &Self) -> core::cmp::Ordering",
    "default() -> Self",
    "eq(&self, &Self) -> bool",
    "partial_cmp(&self, &Self) -> core::option::Option<core::cmp::Ordering>",
];

/// Separates an item from its members.
const MEMBERS: &str = " => ";

/// Which items of the libraries are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Items {
    /// What the documentation shows, and the next release will promise.
    Documented,
    /// Also those with `#[doc(hidden)]`, among which are the superseded names of earlier releases.
    All,
}

#[derive(Default)]
pub(crate) struct Libraries {
    /// For each library: the version, then a line for each item.
    listings: Vec<(&'static str, String)>,
    /// A line for each item that cannot get another member.
    pub(crate) exhaustive: Lines,
    /// The library and rustdoc's id of each of those items. An item with several paths has one id.
    ids: BTreeMap<String, (&'static str, u32)>,
}

impl Libraries {
    pub(crate) fn read(target: &Path, items: Items) -> Result<Self> {
        let mut libraries = Self::default();
        for library in LIBRARIES {
            let file = target.join(format!("doc/{library}.json"));
            let mut json: Value = serde_json::from_str(&read(&file)?)?;
            if items == Items::Documented {
                hidden::remove(json["index"].as_object_mut().context("rustdoc's JSON has no index")?);
            }
            let selected = tempfile::NamedTempFile::new()?;
            fs::write(&selected, json.to_string())?;
            let api =
                public_api::Builder::from_rustdoc_json(selected.path()).omit_blanket_impls(true).build();
            let api = api.with_context(|| format!("{}: is it from rustdoc 1.100?", file.display()))?;
            let (mut listing, mut seen) = (format!("{}\n", env!("CARGO_PKG_VERSION")), BTreeSet::new());
            for item in api.items() {
                let line = item.to_string();
                if let Some(members) = members(&json["index"], &item.id().0.into()) {
                    libraries.exhaustive.insert(format!("{line}{MEMBERS}{{{}}}", members.join(", ")));
                    libraries.ids.insert(line.clone(), (library, item.id().0));
                }
                if !UNLISTED.iter().any(|word| line.contains(word)) && seen.insert(line.clone()) {
                    listing += &format!("{line}\n");
                }
            }
            libraries.listings.push((library, listing));
        }
        Ok(libraries)
    }

    /// How the listings in a directory differ from the source, after rewriting them if `update` is set.
    pub(crate) fn compare_with_listings(&self, dir: &Path, update: bool) -> Result<Vec<String>> {
        let mut faults = Vec::new();
        for (library, now) in &self.listings {
            let file = dir.join(format!("{library}.txt"));
            if update {
                fs::write(&file, now).with_context(|| file.display().to_string())?;
            }
            let kept = fs::read_to_string(&file).unwrap_or_default();
            if kept != *now {
                faults.push(format!(
                    "{} is out of date: run `tools/scripts/check-api --update`",
                    file.display()
                ));
                faults.extend(only_in(&kept, now).map(|line| format!("- {line}")));
                faults.extend(only_in(now, &kept).map(|line| format!("+ {line}")));
            }
        }
        Ok(faults)
    }

    /// The lines of a release that no longer hold.
    pub(crate) fn missing(&self, release: &Release, exhaustive: &str) -> Result<Vec<String>> {
        let mut differences = crate::missing(&with_current_names(exhaustive), &self.exhaustive);
        for file in fs::read_dir(release.dir.join("listings")).context("the frozen listings")? {
            let file = file?.path();
            let now = self.listings.iter().find(|(library, _)| file.ends_with(format!("{library}.txt")));
            let now = now.map_or("", |(_, listing)| listing);
            let released = with_current_names(&read(&file)?);
            let lines: BTreeSet<&str> = now.lines().collect();
            let is_derived = |line: &str| as_derived(line).is_some_and(|line| lines.contains(&*line));
            let gone =
                only_in(&released, now).filter(|line| !is_derived(line) && !hidden::is_checked_by_test(line));
            differences.extend(gone.map(|line| format!("had: {line}")));
        }
        Ok(differences)
    }

    /// The enums and structs with public fields that were added since a release without `#[non_exhaustive]`. A new path to a
    /// released type is not one. `all` also has the hidden paths.
    pub(crate) fn new_exhaustive_types(&self, all: &Self, release: &Release) -> Result<Vec<String>> {
        let released = with_current_names(&read(&release.dir.join(crate::Part::Libraries.file()))?);
        let released: BTreeSet<_> =
            released.lines().filter_map(|line| all.ids.get(line.split(MEMBERS).next()?)).collect();
        let items = self.exhaustive.iter().filter(|line| !line.ends_with("{}"));
        let items = items.filter_map(|line| line.split(MEMBERS).next());
        let types = items.filter(|item| item.contains("pub struct ") || item.contains("pub enum "));
        let new = types.filter(|item| !released.contains(&self.ids[*item]));
        Ok(new.map(|item| format!("new, and not #[non_exhaustive]: {item}")).collect())
    }
}

fn with_current_names(released: &str) -> String {
    RENAMED.iter().chain(MOVED).fold(released.to_owned(), |text, (old, new)| text.replace(old, new))
}

/// How a released method is listed now if it is derived. The line of its `impl` is compared too, and decides the signature.
fn as_derived(released: &str) -> Option<String> {
    let (owner, name) = released.split_once('(')?.0.rsplit_once("::")?;
    let method = DERIVED.iter().find(|method| method.split('(').next() == Some(name))?;
    Some(format!("{owner}::{method}"))
}

/// The items of one listing that another lacks.
fn only_in<'a>(listing: &'a str, other: &'a str) -> impl Iterator<Item = &'a str> {
    let other: BTreeSet<&str> = other.lines().collect();
    listing.lines().skip(1).filter(move |line| !other.contains(line))
}

/// The sorted names of an item's members, if callers depend on there being no others. The fields of a tuple are already
/// in the item's own line.
fn members<'a>(index: &'a Value, id: &Value) -> Option<Vec<&'a str>> {
    let item = |id: &Value| &index[id.to_string()];
    if item(id)["attrs"].as_array()?.iter().any(|attribute| attribute == "non_exhaustive") {
        return None;
    }
    let (kind, inner) = item(id)["inner"].as_object()?.iter().next()?;
    let (ids, has_private) = match (kind.as_str(), &inner["kind"]) {
        ("struct", shape) if shape == "unit" => return Some(Vec::new()),
        ("struct", shape) => (&shape["plain"]["fields"], &shape["plain"]["has_stripped_fields"]),
        ("variant", shape) => (&shape["struct"]["fields"], &shape["struct"]["has_stripped_fields"]),
        ("enum", _) => (&inner["variants"], &inner["has_stripped_variants"]),
        ("trait", _) => (&inner["items"], &Value::Null),
        _ => return None,
    };
    let members = ids.as_array().filter(|_| has_private != true)?.iter().map(item);
    let mut names: Vec<&str> = members
        .filter(|member| !has_default(&member["inner"]))
        .filter_map(|member| member["name"].as_str())
        .collect();
    names.sort_unstable();
    Some(names)
}

/// Whether an implementation of a trait may omit this item.
fn has_default(inner: &Value) -> bool {
    inner["function"]["has_body"] == true
        || !inner["assoc_const"]["value"].is_null()
        || !inner["assoc_type"]["type"].is_null()
}

#[test]
#[expect(deprecated, reason = "these are the released names")]
fn the_hidden_aliases_keep_working() {
    use seawall::{CreateOptions, Engine, Entry, Epoch, Error, GroupId, Index, Options, Witness};
    let (dir, group) = (tempfile::tempdir().unwrap(), GroupId(1));
    Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) }).unwrap();
    let (engine, _) = Engine::open(&dir, Options::default()).unwrap();
    engine.create_group(group).unwrap();
    engine.append(group, &[Entry::command(1, 7, [])]).unwrap();
    assert_eq!(engine.name(group, Index(1)).unwrap().0.term.0, 7);
    assert!(matches!(engine.never_votes(GroupId(2)), Err(Error::UnknownGroup { .. })));
    engine.archived(&engine.backup().unwrap().bookmark().unwrap());
    drop(engine);
    let witness = Some(Witness { epoch: Epoch(99), commits: [].into() });
    let refused = Engine::open(&dir, Options { witness, ..Options::default() });
    assert!(matches!(refused, Err(Error::RolledBack { .. })));
}
