//! Follows symbolic links in trees that are not on the disk, and finds those that lead out of the recorded directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

/// The kernel's limit on symbolic links in a path.
const MOST_LINKS: usize = 40;
/// How many entries of a linked directory are searched for further links.
const MOST_ENTRIES: usize = 10_000;
/// A link to these leads to no stored data.
const KERNEL: [&str; 2] = ["/proc", "/sys"];

/// The path without links to which an absolute one leads. It need not exist. `read_link` returns the target of a link.
pub(crate) fn resolve(path: &Path, mut read_link: impl FnMut(&Path) -> Option<PathBuf>) -> PathBuf {
    let (mut here, mut rest) = (PathBuf::new(), path.to_owned());
    let mut followed = 0;
    while let Some(first) = rest.components().next() {
        match first {
            Component::ParentDir => _ = here.pop(),
            Component::CurDir => {}
            first => here.push(first),
        }
        rest = rest.components().skip(1).collect();
        if let Some(target) = read_link(&here).filter(|_| followed < MOST_LINKS) {
            followed += 1;
            here.pop();
            rest = target.join(rest);
        }
    }
    here
}

/// A symbolic link in a recorded directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    /// Its absolute path.
    pub(crate) path: PathBuf,
    pub(crate) target: PathBuf,
}

/// The links in the states of some directories.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) dirs: Vec<PathBuf>,
    /// A path may have different targets in different states.
    pub(crate) links: BTreeSet<Link>,
}

impl Links {
    /// The links that a directory has now.
    pub(crate) fn in_dir(dir: &Path) -> Self {
        Self { dirs: vec![dir.to_owned()], links: below(dir, usize::MAX) }
    }

    /// Each link that leads to a file or directory outside, or to a missing one, with that place.
    pub(crate) fn exits(&self) -> Vec<(&Link, PathBuf)> {
        let targets: BTreeMap<&Path, &PathBuf> =
            self.links.iter().map(|it| (&*it.path, &it.target)).collect();
        let exit = |link| self.exit(link, &targets).map(|place| (link, place));
        self.links.iter().filter_map(exit).collect()
    }

    fn exit(&self, link: &Link, targets: &BTreeMap<&Path, &PathBuf>) -> Option<PathBuf> {
        let is_inside = |path: &Path| self.dirs.iter().any(|dir| path.starts_with(dir));
        let is_kernel = |path: &Path| KERNEL.iter().any(|dir| path.starts_with(dir));
        let place = resolve(&link.path.parent()?.join(&link.target), |path| {
            if is_inside(path) {
                return targets.get(path).map(|target| (*target).clone());
            }
            fs::read_link(path).ok().filter(|_| !is_kernel(path))
        });
        let holds_data = || fs::metadata(&place).map_or(true, |meta| meta.is_file() || meta.is_dir());
        (!is_inside(&place) && !is_kernel(&place) && holds_data()).then_some(place)
    }

    /// The outside places that a program can change through these links, or through further ones there.
    pub(crate) fn reachable(&self) -> BTreeSet<PathBuf> {
        let mut waiting: Vec<PathBuf> = self.exits().into_iter().map(|(_, place)| place).collect();
        let mut seen = BTreeSet::new();
        while let Some(place) = waiting.pop() {
            if seen.insert(place.clone()) && place.is_dir() && seen.len() < MOST_LINKS {
                let further = below(&place, MOST_ENTRIES);
                waiting.extend(further.iter().filter_map(|link| self.exit(link, &BTreeMap::new())));
            }
        }
        seen
    }

    /// The directories that hold those places.
    pub(crate) fn reachable_dirs(&self) -> Vec<PathBuf> {
        let dir = |place: PathBuf| place.ancestors().find(|dir| dir.is_dir()).map(Path::to_owned);
        Vec::from_iter(BTreeSet::from_iter(self.reachable().into_iter().filter_map(dir)))
    }
}

/// The links among the first entries below a directory.
fn below(dir: &Path, most: usize) -> BTreeSet<Link> {
    let (mut waiting, mut links) = (vec![dir.to_owned()], BTreeSet::new());
    let mut left = most;
    while let Some(dir) = waiting.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(left) {
            left -= 1;
            let path = entry.path();
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => waiting.push(path),
                Ok(kind) if kind.is_symlink() => {
                    links.extend(fs::read_link(&path).map(|target| Link { path, target }));
                }
                _ => {}
            }
        }
    }
    links
}
