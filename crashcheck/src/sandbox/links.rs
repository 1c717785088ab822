//! Follows symbolic links in trees that are not on the disk, and finds those that lead out of the recorded directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::escape;

/// The kernel's limit on symbolic links in a path.
const MOST_LINKS: usize = 40;
/// How many entries of all linked directories together are searched for further links.
const MOST_ENTRIES: usize = 100_000;
/// The directories of installed programs, in `/`, `/usr` and `/usr/local`.
const PROGRAMS: [&str; 6] = ["bin", "include", "lib", "lib64", "libexec", "sbin"];
/// A link to these leads to no stored data.
const KERNEL: [&str; 2] = ["/proc", "/sys"];

/// The path without links to which an absolute one leads. It need not exist. `read_link` returns the target of a link.
pub(crate) fn resolve(path: &Path, mut read_link: impl FnMut(&Path) -> Option<PathBuf>) -> PathBuf {
    let mut here = PathBuf::new();
    let mut rest = path.to_owned();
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

/// Whether a place belongs to the installed programs. The rest of `/usr` may hold data, as `/usr/src/app` does in many containers.
pub(crate) fn is_program(place: &Path) -> bool {
    let mut relative =
        ["/", "/usr", "/usr/local"].iter().filter_map(|prefix| place.strip_prefix(prefix).ok());
    relative.any(|path| PROGRAMS.iter().any(|dir| path.starts_with(dir)))
}

/// The refusal to run a checker that could change real files through a link.
pub(crate) fn unprotected(place: &Path, why: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "a symbolic link in the directory leads to {}, which cannot be protected from the checker because {why}: remove the \
         link, or point it at a smaller directory of its own",
        escape::path(place)
    )
}

/// What a search for linked places has found.
#[derive(Default)]
struct Search {
    places: BTreeSet<PathBuf>,
    /// The directory in which it reached [`MOST_ENTRIES`], if it did.
    unfinished: Option<PathBuf>,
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
        let mut unlimited = usize::MAX;
        Self { dirs: vec![dir.to_owned()], links: below(dir, &mut unlimited) }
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
        self.search().places
    }

    /// Like [`reachable`](Self::reachable), but fails if those places cannot all be found and protected.
    pub(crate) fn all_reachable(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let Search { places, unfinished } = self.search();
        let root = Path::new("/");
        // The root directory can get no overlay.
        let is_in_root = |place: &Path| place == root || (place.parent() == Some(root) && place.is_file());
        if let Some(place) = places.iter().find(|place| is_in_root(place)) {
            return Err(unprotected(place, "the root directory cannot be made private"));
        }
        let too_large = format!("the linked directories have {MOST_ENTRIES} entries or more");
        unfinished.map_or(Ok(places), |place| Err(unprotected(&place, &too_large)))
    }

    fn search(&self) -> Search {
        let mut waiting: Vec<PathBuf> = self.exits().into_iter().map(|(_, place)| place).collect();
        let mut search = Search::default();
        let mut entries_left = MOST_ENTRIES;
        while let Some(place) = waiting.pop() {
            let is_searched = place.ancestors().any(|dir| search.places.contains(dir));
            search.places.insert(place.clone());
            if is_searched || !place.is_dir() || is_program(&place) {
                continue;
            }
            let further = below(&place, &mut entries_left);
            waiting.extend(further.iter().filter_map(|link| self.exit(link, &BTreeMap::new())));
            if entries_left == 0 {
                search.unfinished.get_or_insert(place);
            }
        }
        search
    }

    /// The directories that hold those places.
    pub(crate) fn reachable_dirs(&self) -> Vec<PathBuf> {
        holding_dirs(self.reachable())
    }
}

/// The directories that hold some places, in order.
pub(crate) fn holding_dirs(places: BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let dir = |place: PathBuf| place.ancestors().find(|dir| dir.is_dir()).map(Path::to_owned);
    Vec::from_iter(BTreeSet::from_iter(places.into_iter().filter_map(dir)))
}

/// The links among the first entries below a directory. Each entry is subtracted from `left`.
fn below(dir: &Path, left: &mut usize) -> BTreeSet<Link> {
    let mut waiting = vec![dir.to_owned()];
    let mut links = BTreeSet::new();
    while let Some(dir) = waiting.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(*left) {
            *left -= 1;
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
