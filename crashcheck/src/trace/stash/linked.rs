//! Copies of what the links in a state lead to outside, for a machine that cannot mount an overlay there.
//!
//! The links of each state lead to these copies instead, so that a recovery cannot change the real files through them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use super::{LINKED, choose};
use crate::sandbox::links::{Link, Links, is_program, unprotected};
use crate::trace::state_dir::attributes::if_possible;
use crate::trace::state_dir::remove_entries;

/// The path, length and change time of each entry of a tree.
type Listing = Vec<(PathBuf, u64, (i64, i64))>;

#[derive(Debug, Default)]
pub(crate) struct Linked {
    /// Holds the copies, each at its absolute path.
    root: PathBuf,
    /// The real place to which each link leads.
    places: BTreeMap<Link, PathBuf>,
    /// The places that are copied, in order. They include those to which the links in a linked directory lead.
    copied: Vec<PathBuf>,
    /// The copies as they were made.
    listing: Listing,
}

impl Linked {
    /// Fails if a linked place cannot be copied, because it contains the user's directory or the copies themselves.
    pub(crate) fn require_copyable(dir: &Path, place: &Path) -> anyhow::Result<()> {
        if dir.starts_with(place) || choose(dir).is_ok_and(|stash| stash.starts_with(place)) {
            return Err(unprotected(
                place,
                "it contains the directory or its backup, and there is no sandbox",
            ));
        }
        Ok(())
    }

    pub(crate) fn new(stash: &Path, links: &Links) -> Self {
        // Links to installed programs stay as they are, because a copy of an interpreter may not find its libraries.
        let is_copied = |place: &Path| {
            !stash.starts_with(place)
                && !links.dirs.iter().any(|dir| dir.starts_with(place))
                && !is_program(place)
        };
        let places = links.exits().into_iter().map(|(link, place)| (link.clone(), place)).collect();
        let mut copied = Vec::from_iter(links.reachable().into_iter().filter(|place| is_copied(place)));
        copied.dedup_by(|later, earlier| later.starts_with(earlier));
        Self { root: stash.join(LINKED), places, copied, listing: Listing::new() }
    }

    /// The target that a link gets in place of its own, if any.
    pub(crate) fn target(&self, link: &Link) -> Option<PathBuf> {
        self.copy_of(self.places.get(link)?)
    }

    /// The copy of a real file, if a link leads to it or to a directory above it.
    pub(crate) fn copy_of(&self, real: &Path) -> Option<PathBuf> {
        self.copied.iter().find(|place| real.starts_with(place))?;
        Some(self.root.join(real.strip_prefix("/").ok()?))
    }

    /// Makes the copies, again if a checker has changed them.
    pub(crate) fn renew(&mut self) -> io::Result<()> {
        if self.copied.is_empty() || list(&self.root).is_ok_and(|listing| listing == self.listing) {
            return Ok(());
        }
        remove_entries(&self.root)?;
        for place in &self.copied {
            let Some(copy) = self.copy_of(place) else { continue };
            if let Some(parent) = copy.parent().filter(|_| place.parent().is_some_and(Path::is_dir)) {
                fs::create_dir_all(parent)?;
                self.copy(place, &copy)?;
            }
        }
        self.listing = list(&self.root)?;
        Ok(())
    }

    /// Leaves out what is missing or unreadable, and special files.
    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        match self.copy_entry(from, to) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(()),
            copied => copied,
        }
    }

    fn copy_entry(&self, from: &Path, to: &Path) -> io::Result<()> {
        let meta = fs::symlink_metadata(from)?;
        if meta.is_symlink() {
            let place = fs::canonicalize(from)?;
            symlink(self.copy_of(&place).unwrap_or(place), to)?;
        } else if meta.is_dir() {
            fs::create_dir(to)?;
            for entry in fs::read_dir(from)? {
                let name = entry?.file_name();
                self.copy(&from.join(&name), &to.join(name))?;
            }
            fs::set_permissions(to, meta.permissions())?;
        } else if meta.is_file() {
            fs::copy(from, to)?;
            fs::File::open(to)?.set_modified(meta.modified()?)?;
        }
        if_possible(lchown(to, Some(meta.uid()), Some(meta.gid()))).map(drop)
    }
}

fn list(path: &Path) -> io::Result<Listing> {
    let meta = fs::symlink_metadata(path)?;
    let mut listing = vec![(path.to_owned(), meta.len(), (meta.ctime(), meta.ctime_nsec()))];
    if meta.is_dir() {
        for entry in fs::read_dir(path)? {
            listing.extend(list(&entry?.path())?);
        }
    }
    Ok(listing)
}
