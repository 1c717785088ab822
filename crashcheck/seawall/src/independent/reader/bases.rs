//! Builds the stores that the differential cases corrupt.
//!
//! They are the stores of the corruption tests, one with a torn tail, the golden store, the results of random
//! sequences, stores with long segments, and what remains when an open, a rotation or a close stops at each of its calls.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use seawall::Entry;
use seawall::internals::read_identity;
use seawall::vfs::mem::{Fault, Image, MemVfs};
use seawall::vfs::{Access, Vfs as _};
use seawall_format::frame::Place;
use seawall_format::segment::parse_name;
use seawall_format::types::Shape;
use seawall_format::{identity, mend};

use super::long_stores::long_stores;
use crate::execute::execute;
use crate::options::open;
use crate::random::{Random, payload};
use crate::sequence::Sequence;
use crate::step::{GROUPS, Kind, Step};
use crate::sweeps::media::{Known, damaged_files, torn_tail};

const EIO: i32 = 5;
/// Stores after random operations.
const SEQUENCES: u64 = 24;
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/tests/golden");

/// The location of a frame in a base store.
#[derive(Clone, Debug)]
pub(super) struct FrameLocation {
    pub(super) base: usize,
    pub(super) file: String,
    pub(super) at: u32,
    pub(super) place: Place,
}

/// The base stores, with indexes for picking from them.
pub(super) struct BaseStores {
    pub(super) images: Vec<Image>,
    pub(super) shapes: Vec<Shape>,
    /// Every frame of every store.
    pub(super) frames: Vec<FrameLocation>,
    /// The first two stores with each whole-file fault applied.
    pub(super) coarse: Vec<(usize, Image)>,
    /// The stores with many frames in a segment.
    pub(super) long: Range<usize>,
    /// More such stores, which repeat only the record headers that release ea81978 did.
    pub(super) old: Range<usize>,
}

/// How many of the stores get every bit flipped in turn.
pub(super) const PLAIN: usize = 4;

impl BaseStores {
    /// Builds the stores deterministically from a seed.
    pub(super) fn make(seed: u64) -> Result<Self, String> {
        let known = [Known::unclean(), Known::clean()];
        let mut images: Vec<Image> = known.iter().map(|k| k.image.clone()).collect();
        images.push(torn_tail(&known[0]).0);
        images.push(golden()?);
        assert_eq!(images.len(), PLAIN, "PLAIN counts the images added so far");
        images.push(Known::merged().image);
        let mut random = Random::new(seed);
        for _ in 0..SEQUENCES {
            images.push(after_random_steps(&mut random));
        }
        let grown =
            [0, 2, 0].map(|salt| Step::new(Kind::Grow, salt)).into_iter().chain([Step::new(Kind::Reopen, 0)]);
        images.push(execute(&Sequence::of(grown.collect())).image);
        // Stores with a multi-part state header. There are several, so that cases pick one more often.
        for salt in 32..36 {
            let steps =
                [Step::new(Kind::Grow, salt), Step::new(Kind::Append, salt), Step::new(Kind::Vote, salt)];
            images.push(execute(&Sequence::of(steps.into())).image);
        }
        images.push(Known::with_records().image);
        images.push(Known::compressed().image);
        for image in [images[0].clone(), images[2].clone(), images[PLAIN].clone()] {
            interrupted(&image, &mut images);
        }
        let mut coarse = Vec::new();
        for (base, known) in known.iter().enumerate() {
            coarse.extend(damaged_files(known).iter().map(|damage| (base, damage.on(&known.image))));
        }
        let mut made = Self {
            images: Vec::new(),
            shapes: Vec::new(),
            frames: Vec::new(),
            coarse,
            long: 0..0,
            old: 0..0,
        };
        for image in images {
            if !made.images.contains(&image) {
                made.add(image)?;
            }
        }
        made.long = made.add_all(long_stores(&mut random, false)?)?;
        made.old = made.add_all(long_stores(&mut random, true)?)?;
        Ok(made)
    }

    fn add_all(&mut self, images: Vec<Image>) -> Result<Range<usize>, String> {
        let first = self.images.len();
        images.into_iter().try_for_each(|image| self.add(image))?;
        Ok(first..self.images.len())
    }

    fn add(&mut self, image: Image) -> Result<(), String> {
        let vfs = MemVfs::from_image(image.clone());
        let file =
            vfs.open(identity::NAME, Access::Read).map_err(|e| format!("a store without identity: {e}"))?;
        let shape = read_identity(&file).map_err(|e| format!("a store's identity: {e}"))?.shape;
        for (file, content) in &image.files {
            let bytes = content.to_bytes();
            let place = mend::claimed_place(&bytes).filter(|place| parse_name(file) == Some(place.segment));
            let Some(place) = place else { continue };
            for at in mend::frames(&bytes, place.unit) {
                let at = u32::try_from(at).expect("within a segment");
                self.frames.push(FrameLocation { base: self.images.len(), file: file.clone(), at, place });
            }
        }
        self.images.push(image);
        self.shapes.push(shape);
        Ok(())
    }
}

fn golden() -> Result<Image, String> {
    let mut image = Image::default();
    image.dirs.insert("snapshots".into());
    for dir in ["", "snapshots/"] {
        let path = Path::new(GOLDEN).join(dir);
        let told = |e: std::io::Error| format!("{}: {e}", path.display());
        for entry in std::fs::read_dir(&path).map_err(told)? {
            let entry = entry.map_err(told)?;
            if entry.file_type().map_err(told)?.is_file() {
                let bytes = std::fs::read(entry.path()).map_err(told)?;
                image.put(&format!("{dir}{}", entry.file_name().to_string_lossy()), &bytes);
            }
        }
    }
    Ok(image)
}

fn after_random_steps(random: &mut Random) -> Image {
    let count = 3 + random.below(10);
    let step = |_| Step::new(*random.pick(Kind::ALL), *random.pick(&[0, 1, 2, 3]));
    execute(&Sequence::of((0..count).map(step).collect())).image
}

/// Adds the images left when an open, a few rotations and a close fail from each call onwards.
fn interrupted(image: &Image, images: &mut Vec<Image>) {
    for failing in 0.. {
        let mem = MemVfs::from_image(image.clone());
        mem.set_faults(Some(Arc::new(move |call| (call.number >= failing).then_some(Fault::Errno(EIO)))));
        let done = work(&mem);
        mem.set_faults(None);
        let left = mem.image();
        if !images.contains(&left) {
            images.push(left);
        }
        if done.is_ok() {
            return;
        }
    }
}

fn work(mem: &MemVfs) -> seawall::Result<()> {
    let (engine, _) = open(mem)?;
    let group = GROUPS[1];
    if let Ok(status) = engine.group(group) {
        let last = status.last;
        let term = last.term.0.max(status.vote.as_ref().map_or(1, |v| v.key.term.0)).max(1);
        for n in 1..=4 {
            engine.append(group, &[Entry::command(last.index.0 + n, term, payload(n, 2900))])?;
        }
    }
    engine.close()
}
