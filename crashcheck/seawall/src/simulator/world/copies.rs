//! Takes the census of the node's directories, from the page cache or from what is durable.

use crashcheck_core::image::{Content, Image, PAGE, bytes_of};
use seawall::Side;

use super::World;
use crate::oracle::{Census, Finding, properties};
use crate::simulator::step::FileKind;

impl World {
    /// The copies that the engine can use.
    pub(super) fn census(&mut self) -> Census {
        self.census_with_cache(self.machine.disk.image())
    }

    /// The copies that a scan can use. It drops the page cache wherever it finds damage, and with it the writes that failed.
    pub(super) fn census_for_scan(&mut self) -> Census {
        self.census_with_cache(self.image_for_scan())
    }

    pub(super) fn image_for_scan(&self) -> Image {
        if self.is_damaged() { self.machine.image_after_eviction() } else { self.machine.disk.image() }
    }

    /// The page cache of a member that is out of service may hold writes that failed.
    fn census_with_cache(&mut self, mut image: Image) -> Census {
        let cached = self.census_of(image.clone());
        let Some(out) =
            Side::BOTH.into_iter().find(|side| cached.is_alone(side.other())).filter(|_| self.is_damaged())
        else {
            return cached;
        };
        let prefix = format!("{}/", self.dir(out));
        for (path, durable) in self.machine.disk.durable_image().files {
            if path.starts_with(&prefix) && FileKind::of(&path) != FileKind::Role {
                image.files.entry(path).and_modify(|content| *content = durable);
            }
        }
        self.census_of(image)
    }

    /// The copies that a power loss would leave. Without damage there is no need, because any loss is then a failure.
    pub(super) fn durable_census(&mut self) -> Option<Census> {
        let mut image = self.is_damaged().then(|| self.machine.disk.durable_image())?;
        // A file whose deletion or replacement is not durable yet was given up before this step.
        image.files.retain(|path, durable| self.is_still_named(path, durable));
        // After a failed directory sync, the durable name may refer to a file that no call can reach.
        if self.machine.hook().has_lost_names {
            let cached = self.machine.disk.image();
            image.files.retain(|path, durable| cached.files.get(path) == Some(durable));
        }
        Some(self.census_of(image))
    }

    /// A rewrite renames a segment with another header over its source.
    fn is_still_named(&self, path: &str, durable: &Content) -> bool {
        let Ok(file) = self.machine.disk.open(path) else { return false };
        let mut header = [0; PAGE];
        FileKind::of(path) != FileKind::Segment
            || file.read_at(&mut header, 0).is_err()
            || header == *bytes_of(durable.pages.get(0).and_then(Option::as_ref))
    }

    pub(super) fn census_of(&mut self, mut image: Image) -> Census {
        let directories = self.dirs.iter().map(|dir| self.machine.take_directory(&mut image, dir)).collect();
        Census::of(directories, &self.ledger.store, &mut self.segments)
    }

    pub(super) fn check_last_copies(&mut self, before: Option<Census>) -> Result<(), Finding> {
        let Some(before) = before else { return Ok(()) };
        let after = self.census_of(self.machine.disk.image());
        properties::last_copies(&self.ledger, &before, &after).or_else(|finding| self.survive(finding))
    }
}
