//! Gives a checker private temporary directories.
//!
//! `/tmp` and similar directories get an in-memory overlay in this mount namespace. Existing files and submounts stay
//! visible, while changes are private and are discarded by [`renew`](TempDirs::renew). A directory that cannot be
//! overlaid stays shared, and is reported. System V IPC is private too. The parent of the state directory is also
//! overlaid, so that no outside process can detach the states by removing their mount point.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::sandbox::confinement::{self, Confinement};
use crate::sandbox::multi_dir::{self, Part};
use crate::sandbox::path_fd::mount_of;
pub use crate::sandbox::path_fd::{at, named};
use crate::sandbox::{ipc, mount_table};

/// The directories that programs use regardless of `TMPDIR`.
const USUAL: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// The overlaid directories of this process.
#[derive(Debug)]
pub struct TempDirs {
    layers: Vec<Layer>,
    /// Those that stay shared, and why.
    pub shared: Vec<(PathBuf, io::Error)>,
}

/// An overlaid directory. A tmpfs between the original and the overlay holds the upper layer.
#[derive(Debug)]
struct Layer {
    place: PathBuf,
    /// The original directory.
    below: File,
    /// Its submounts.
    inner: Vec<(PathBuf, File)>,
    /// Where the state mount is parked while the overlay is renewed.
    aside: File,
    /// The upper directory. `number` makes its name unique.
    upper: File,
    number: u32,
}

impl TempDirs {
    /// Overlays the usual temporary directories and `more`, except inside `shown`, the state directory. This process
    /// must have its own mount namespace.
    #[must_use]
    pub fn new(shown: &Path, more: Vec<PathBuf>) -> Self {
        // Best effort: few programs use System V IPC.
        let _ = ipc::new_namespace();
        Self::over(wanted(shown, more))
    }

    /// Overlays some directories. Each must come before those below it.
    fn over(wanted: Vec<PathBuf>) -> Self {
        let mut places = Self { layers: Vec::new(), shared: Vec::new() };
        for place in wanted {
            let is_within = places.layers.iter().any(|layer| place.starts_with(&layer.place));
            if is_within {
                continue;
            }
            match Layer::new(&place) {
                Ok(layer) => places.layers.push(layer),
                Err(e) => places.shared.push((place, e)),
            }
        }
        // The working directory still refers to the directory under the overlay.
        if let Ok(here) = std::env::current_dir().and_then(fs::canonicalize)
            && places.layers.iter().any(|layer| here.starts_with(&layer.place))
        {
            let _ = std::env::set_current_dir(here);
        }
        places
    }

    /// Those of a checker whose states hold these directories, and have links to the `linked` ones. With a confinement,
    /// everything else becomes read-only.
    pub(crate) fn of_checker(
        shown: &Path,
        parts: &[Part],
        linked: &[PathBuf],
        confinement: Option<&Confinement>,
    ) -> anyhow::Result<Self> {
        if let Some(confinement) = confinement {
            confinement::make_mounts_read_only(shown)?;
            // A directory without an overlay is read-only, so checkers cannot affect each other through it.
            return Ok(Self { shared: Vec::new(), ..Self::new(shown, confinement.writable().collect()) });
        }
        let more = [&multi_dir::above(parts), linked].concat();
        protect_submounts(linked, &wanted(shown, more.clone()))?;
        let mut places = Self::new(shown, more);
        let is_unprotected = |(place, _): &mut (PathBuf, io::Error)| {
            linked.contains(place) && !self::wanted(shown, multi_dir::above(parts)).contains(place)
        };
        places.shared.extract_if(.., is_unprotected).try_for_each(|(place, _)| make_read_only(&place))?;
        Ok(places)
    }

    /// Protects only the `linked` directories, which must be sorted. The temporary directories stay shared.
    pub(crate) fn of_links(mut linked: Vec<PathBuf>) -> anyhow::Result<Self> {
        linked.retain(|place| can_be_overlaid(place));
        protect_submounts(&linked, &linked)?;
        let mut places = Self::over(linked);
        places.shared.drain(..).try_for_each(|(place, _)| make_read_only(&place))?;
        Ok(places)
    }

    /// Discards all changes. No process may be using the directories, but `shown` may be a mount inside one.
    ///
    /// # Errors
    /// If an overlay cannot be remounted.
    pub fn renew(&mut self, shown: &Path) -> io::Result<()> {
        ipc::renew();
        self.layers.iter_mut().try_for_each(|layer| layer.renew(shown))
    }
}

/// The directories to overlay for states in `shown`: the usual ones and `more`. Each comes before those below it.
pub(crate) fn wanted(shown: &Path, more: Vec<PathBuf>) -> Vec<PathBuf> {
    let named = std::env::var_os("TMPDIR").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let usual = USUAL.iter().map(PathBuf::from).chain(named).chain(shown.parent().map(Path::to_owned));
    let mut wanted: Vec<PathBuf> =
        usual.chain(more).filter_map(|place| fs::canonicalize(place).ok()).collect();
    wanted.retain(|place| !place.starts_with(shown) && can_be_overlaid(place));
    wanted.sort();
    wanted.dedup();
    wanted
}

fn can_be_overlaid(place: &Path) -> bool {
    place != Path::new("/") && place != Path::new("/dev")
}

/// Protects the linked directories that are mounted below an overlaid one, because an overlay shows such mounts as they are.
fn protect_submounts(linked: &[PathBuf], overlaid: &[PathBuf]) -> anyhow::Result<()> {
    let is_submount = |place: &&PathBuf| {
        overlaid.iter().any(|outer| place.starts_with(outer) && mount_of(place) != mount_of(outer))
    };
    linked.iter().filter(is_submount).try_for_each(|place| make_read_only(place))
}

/// Protects a directory that cannot get an overlay.
fn make_read_only(place: &Path) -> anyhow::Result<()> {
    let none = None::<&str>;
    mount(Some(place), place, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
    let own = mount_table::read()?.into_iter().rfind(|mount| mount.point == place);
    let kept = own.map_or(MsFlags::empty(), |mount| mount.flags);
    mount(none, place, none, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | kept, none)
        .with_context(|| {
            format!("making {} read-only, to which a link in the directory leads", place.display())
        })
}

impl Layer {
    fn new(place: &Path) -> io::Result<Self> {
        let below = at(place)?;
        let inner = mounts_below(place)?;
        memory(place)?;
        let made = fs::create_dir(place.join("aside")).and_then(|()| {
            let (aside, upper) = (at(&place.join("aside"))?, at(place)?);
            let mut layer = Self { place: place.to_owned(), below, inner, aside, upper, number: 0 };
            layer.lay().map(|()| layer)
        });
        if made.is_err() {
            // Remove the tmpfs, which uncovers the original directory.
            let _ = umount2(place, MntFlags::MNT_DETACH);
        }
        made
    }

    /// Mounts an empty overlay. The tmpfs must be the topmost mount at the path.
    fn lay(&mut self) -> io::Result<()> {
        self.number += 1;
        let [upper, work] = self.parts();
        fs::create_dir(&upper)?;
        fs::create_dir(&work)?;
        let like = fs::metadata(named(&self.below))?;
        // This fails if the owner is not mapped in this user namespace.
        let _ = chown(&upper, Some(like.uid()), Some(like.gid()));
        fs::set_permissions(&upper, Permissions::from_mode(like.mode() & 0o7777))?;
        self.upper = at(&upper)?;
        let work = at(&work)?;
        let [lower, above, work] =
            [&self.below, &self.upper, &work].map(|file| named(file).display().to_string());
        // Only real root may use the `trusted.*` extended attributes.
        let whose = if is_root_of_all() { ",redirect_dir=on" } else { ",userxattr" };
        let options = format!("lowerdir={lower},upperdir={above},workdir={work}{whose}");
        let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOATIME;
        mount(Some("crashcheck"), &self.place, Some("overlay"), flags, Some(&*options))?;
        for (path, file) in &self.inner {
            let none = None::<&str>;
            match mount(Some(&named(file)), path, none, MsFlags::MS_BIND | MsFlags::MS_REC, none) {
                // Another process may have moved or removed the mount point, which also detaches our copy of the mount.
                Ok(()) | Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE) => {}
                Err(_) if !is_attached(file)? => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }

    /// The upper and work directories of the current overlay.
    fn parts(&self) -> [PathBuf; 2] {
        ["upper", "work"].map(|part| self.place.join(format!("{part}{}", self.number)))
    }

    fn renew(&mut self, shown: &Path) -> io::Result<()> {
        if fs::read_dir(named(&self.upper))?.next().is_none() {
            return Ok(());
        }
        let is_within = shown.starts_with(&self.place);
        if is_within {
            move_mount(shown, &named(&self.aside))?;
        }
        umount2(&self.place, MntFlags::MNT_DETACH)?;
        let waiting = at(&self.place.join("aside"))?;
        self.parts().iter().try_for_each(fs::remove_dir_all)?;
        self.lay()?;
        if is_within { move_mount(&named(&waiting), shown) } else { Ok(()) }
    }
}

fn move_mount(from: &Path, to: &Path) -> io::Result<()> {
    let none = None::<&str>;
    Ok(mount(Some(from), to, none, MsFlags::MS_MOVE, none)?)
}

/// Mounts a tmpfs that only its owner can access.
fn memory(place: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOATIME;
    Ok(mount(Some("crashcheck"), place, Some("tmpfs"), flags, Some("mode=700"))?)
}

fn is_root_of_all() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Makes `/proc/sys`, `/proc/sysrq-trigger` and `/sys` read-only, because writing there can run programs as root or
/// kill processes. Only real root needs this.
///
/// # Errors
/// If a system call fails.
pub fn close_kernel() -> io::Result<()> {
    if !is_root_of_all() {
        return Ok(());
    }
    let none = None::<&str>;
    let settings = ["/proc/sys", "/proc/sysrq-trigger"].map(PathBuf::from);
    for path in settings.iter().filter(|path| path.exists()) {
        mount(Some(path), path, none, MsFlags::MS_BIND, none)?;
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY;
    for path in mount_points()?.iter().filter(|path| settings.contains(path) || path.starts_with("/sys")) {
        match mount(none, path, none, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, none) {
            // Something else is mounted over it.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Where something is mounted.
fn mount_points() -> io::Result<Vec<PathBuf>> {
    Ok(mount_table::read()?.into_iter().map(|mount| mount.point).collect())
}

/// The outermost mounts below a directory.
fn mounts_below(place: &Path) -> io::Result<Vec<(PathBuf, File)>> {
    let mut points = mount_points()?;
    points.retain(|point| point != place && point.starts_with(place));
    points.sort();
    points.dedup_by(|later, earlier| later.starts_with(earlier));
    let opened = points.into_iter().map(|point| at(&point).map(|file| (point, file)));
    opened.filter(|opened| !opened.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::NotFound)).collect()
}

/// Whether the mount that holds a file is still in this namespace.
fn is_attached(file: &File) -> io::Result<bool> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).unwrap_or_default().trim();
    let table = fs::read("/proc/self/mountinfo")?;
    Ok(String::from_utf8_lossy(&table).lines().any(|line| line.split(' ').next() == Some(id)))
}
