//! The platform: images, reverts and clones the volumes of nodes, and tells their programs nothing about it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::World;
use crate::application::{Context, Opened, Process, Request};
use crate::disk::Disk;
use crate::env::lock;
use crate::oracle::witnesses::Sightings;
use crate::report::Event;
use crate::state::Nodes;
use crate::step::Exit;

const RESTART_DELAY: Duration = Duration::from_millis(500);
/// A clone gets this many writes, with this pause after each.
const CLONE_WRITES: u32 = 6;
const CLONE_PAUSE: Duration = Duration::from_secs(1);

/// A copy of a node's volume.
#[derive(Clone)]
pub(super) struct Image {
    disk: Disk,
    guard: Option<Vec<u8>>,
    sightings: Sightings,
}

impl World {
    /// Guard files are real files, as they are for an application on a simulated disk.
    pub(super) fn guard_path(&self, id: u64) -> Option<PathBuf> {
        Some(self.guards.as_ref()?.path().join(id.to_string()))
    }

    pub(super) fn set_guard(&self, id: u64, content: Option<&[u8]>) {
        let Some(path) = self.guard_path(id) else { return };
        match content {
            Some(bytes) => std::fs::write(path, bytes).expect("the temporary directory is writable"),
            None => drop(std::fs::remove_file(path)),
        }
    }

    pub(super) fn image_of(&mut self, id: u64) -> Image {
        Image {
            disk: self.nodes[&id].disk.after_kill(),
            guard: self.guard_path(id).and_then(|path| std::fs::read(path).ok()),
            sightings: self.witnesses.note_image(&self.env, id),
        }
    }

    pub(super) fn take_image(&mut self, id: u64) {
        self.node(id).image = Some(self.image_of(id));
    }

    /// Puts its last image in place of the volume of a node that is down.
    pub(super) fn load_image(&mut self, id: u64, includes_guard: bool) {
        if let Some(image) = self.nodes[&id].image.clone() {
            self.put_image(id, &image, includes_guard);
        }
    }

    pub(super) fn put_image(&mut self, id: u64, image: &Image, includes_guard: bool) {
        self.strike(|world| world.node(id).disk = world.nodes[&id].disk.reverted_to(&image.disk));
        self.node(id).disk.free_resources();
        self.witnesses.set_sightings(id, image.sightings.clone());
        if includes_guard {
            self.set_guard(id, image.guard.as_deref());
        }
        self.forget_acknowledgements(id);
    }

    pub(super) fn revert(&mut self, id: u64) {
        if self.nodes[&id].image.is_some() && (self.can_spare(id) || self.env.percent(25)) {
            self.env.count(Event::VolumeReverted);
            self.crash(id, Exit::Kill, Some(RESTART_DELAY));
            self.load_image(id, self.env.percent(70));
            self.witnesses.note_revert(id);
        }
    }

    /// Runs a copy of a node for some seconds. It can call its peers, and their calls reach the original.
    pub(super) async fn run_clone(&mut self, id: u64) {
        let could_act_alone = |group: &u64| {
            let memberships = self.env.history(*group, |history| history.memberships_from(0));
            memberships.iter().any(|members| members.is_quorum(&Nodes::from([id])))
        };
        if self.groups.iter().any(could_act_alone) || !self.witnesses.is_known_to_all(&self.env, id) {
            return;
        }
        let context = Arc::new(Context {
            env: self.env.clone(),
            cluster: self.cluster,
            node: id,
            disk: self.nodes[&id].disk.cloned(),
            is_supervised: true,
            started_at: self.env.now(),
        });
        let opened = (self.program.open)(&context, &self.builder(id), self.auto_options(id).as_ref());
        let Ok(Opened { application, .. }) = opened else { return };
        self.env.count(Event::MachineCloned);
        let clone = Process { context, application };
        lock(&self.env.network).clone = Some(clone.clone());
        for group in self.groups.iter().filter(|group| clone.stored(**group).is_some()) {
            // A full or corrupt disk may refuse this.
            drop(clone.application.open_group(*group, &Nodes::new()));
        }
        for _ in 0..CLONE_WRITES {
            self.wait(CLONE_PAUSE).await;
            if clone.application.view(self.group).is_some_and(|view| view.leads.is_some()) {
                clone.application.request(self.group, Request::Write { bytes: 50 });
            }
            self.write(self.group, 60);
        }
        lock(&self.env.network).clone = None;
        clone.context.disk.die_at(0);
        self.groups.iter().for_each(|group| clone.application.close_group(*group));
        clone.application.engine().abandon();
    }
}
