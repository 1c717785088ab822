//! A node's simulated disk, and the faults that can be injected into it.

use std::sync::{Arc, Mutex};

use crashcheck_core::body::Tree;
use crashcheck_core::doubt::Doubt;
use crashcheck_core::id::{Choice, Mask};
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use seawall::CreateOptions;
use seawall::vfs::mem::{Image, MemVfs, PAGE, Trace};
use seawall_testkit::faults::Inject;

use crate::cluster::group::lock;
use crate::cluster::history::History;
use crate::cluster::settings::Settings;

pub(crate) const SEGMENT_BYTES: u64 = 32 << 10;
pub(crate) const SECTOR: usize = 4096;

/// A file, and an offset in it.
pub(crate) type Place = (String, u64);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Damage {
    Bit,
    /// A whole sector reads as zeros.
    Zeroed,
    /// Reads of a whole sector fail.
    Unreadable,
}

/// A snapshot's content, and the number of entries that it covers.
type Saved = (u64, Vec<u8>);

/// The snapshots of an application that stores them itself, oldest first. Each save is atomic and durable.
#[derive(Clone)]
pub(crate) struct OwnStore {
    saved: Arc<Mutex<Vec<Saved>>>,
}

impl OwnStore {
    pub(crate) fn load(&self) -> Option<Vec<u8>> {
        lock(&self.saved).last().map(|(_, content)| content.clone())
    }

    pub(crate) fn covered(&self) -> u64 {
        lock(&self.saved).last().map_or(0, |(covered, _)| *covered)
    }

    pub(crate) fn save(&self, covered: u64, content: Vec<u8>) {
        let mut saved = lock(&self.saved);
        if saved.last().is_none_or(|(newest, _)| *newest <= covered) {
            saved.push((covered, content));
        }
    }
}

pub(crate) fn create_options(
    settings: Settings,
    history: &History,
    cluster: u64,
    node: u64,
) -> CreateOptions {
    // Every simulated disk would generate the same store id.
    let seed = Some(u128::from(history.random(0..u64::MAX)).to_le_bytes());
    let (segment_bytes, unit) = settings.geometry;
    CreateOptions { segment_bytes, unit, seed, ..CreateOptions::new(cluster, node) }
}

/// What a crash after the first `count` steps leaves. `loses` decides for each change that was not synced.
pub(crate) fn crash_image(trace: &Trace, count: usize, loses: &mut dyn FnMut() -> bool) -> Image {
    let (steps, tree) = (&trace.steps[..count], Tree::initial(trace));
    let micro = split(&tree, steps, Profile::PosixStrict, Unit::Sector);
    let mut doubt = Doubt::new(tree, steps, &micro);
    for _ in steps {
        doubt.advance();
    }
    let (mut view, mut lost) = (View::new(&doubt), Mask::default());
    for bit in (0..view.order.len()).filter(|_| loses()) {
        lost.insert(bit);
    }
    let kept = view.order.without(&lost);
    view.image(&Choice { kept, tear: None })
}

pub(crate) struct Disk {
    pub(crate) vfs: MemVfs,
    pub(crate) own: OwnStore,
    /// Whole sectors were destroyed, which may have held more than entries.
    pub(crate) has_lost_sectors: bool,
    capacity: Option<u64>,
}

impl Disk {
    pub(crate) fn holding(vfs: MemVfs) -> Self {
        let own = OwnStore { saved: Arc::default() };
        Self { vfs, own, has_lost_sectors: false, capacity: None }
    }

    /// A disk with this one's own snapshots, and another store.
    pub(crate) fn with_store(&self, vfs: MemVfs) -> Self {
        let disk = Self::holding(vfs);
        lock(&disk.own.saved).clone_from(&lock(&self.own.saved));
        disk
    }

    fn with_image(&self, image: Image) -> Self {
        let Self { has_lost_sectors, capacity, .. } = *self;
        let disk = Self { has_lost_sectors, capacity, ..self.with_store(MemVfs::from_image(image)) };
        disk.vfs.set_capacity(capacity);
        disk
    }

    /// What a kill would leave now.
    pub(crate) fn copy(&self) -> Self {
        self.with_image(self.vfs.image())
    }

    /// Leaves only `free_bytes` of free space, or removes the limit.
    pub(crate) fn limit(&mut self, free_bytes: Option<u64>) {
        self.capacity = free_bytes.map(|bytes| self.vfs.leave_free(bytes / PAGE as u64));
        self.vfs.set_capacity(self.capacity);
    }

    /// Each place in a segment at which these bytes begin.
    pub(crate) fn find(&self, bytes: &[u8]) -> Vec<Place> {
        let (mut places, start) = (Vec::new(), &bytes[..bytes.len().min(16)]);
        for (path, content) in self.vfs.image().files.iter().filter(|(path, _)| path.ends_with(".seg")) {
            let content = content.to_bytes();
            let found = content.windows(start.len()).enumerate().filter(|(_, window)| *window == start);
            places.extend(found.map(|(at, _)| (path.clone(), at as u64)));
        }
        places
    }

    /// The middle of each file with this extension.
    pub(crate) fn middles(&self, extension: &str) -> Vec<Place> {
        let image = self.vfs.image();
        let files = image.files.iter().filter(|(path, _)| path.ends_with(extension));
        files.map(|(path, content)| (path.clone(), content.to_bytes().len() as u64 / 2)).collect()
    }

    pub(crate) fn damage(&mut self, places: &[Place], damage: Damage) {
        for (path, at) in places {
            let Ok(file) = self.vfs.open(path) else { continue };
            match damage {
                Damage::Bit => {
                    let mut byte = [0];
                    file.read_at(&mut byte, *at).unwrap();
                    file.write_at(&[byte[0] ^ (1 << (at % 8))], *at).unwrap();
                }
                Damage::Zeroed => {
                    let sector = at - at % SECTOR as u64;
                    let len = SECTOR.min((file.len().unwrap() - sector) as usize);
                    file.write_at(&[0; SECTOR][..len], sector).unwrap();
                }
                Damage::Unreadable => self.vfs.add_bad_sector(path, *at).unwrap(),
            }
            file.sync_data().unwrap();
        }
        if damage != Damage::Bit {
            self.has_lost_sectors = true;
        }
    }
}
