//! The settings that stay the same for a whole life.

use include_dir::{Dir, include_dir};
use seawall::{Builder, Compression, CreateOptions, Driver, Engine, Mirror, MirrorMode, Options, Side};
use serde::{Deserialize, Serialize};
use strum::VariantArray;

use crate::random::Random;

/// How a store is set up, and how its application uses it. The default is the engine's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Config(pub Vec<Setting>);

/// One departure from the defaults. Of settings that exclude each other, the first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray, strum::IntoStaticStr)]
pub enum Setting {
    /// A mirror in mode `Both`.
    MirrorBoth,
    /// A mirror in mode `Either`.
    MirrorEither,
    /// A mirror in mode `Standby`.
    MirrorStandby,
    /// A guard file.
    Guard,
    /// Entries are compressed.
    Compression,
    /// The application keeps records.
    Records,
    /// `catch_up_after_loss`. The application then never uses a group's id twice.
    CatchUp,
    /// An alignment unit of 512 bytes.
    SmallUnit,
    /// Segments of a fixed size that holds a few frames.
    FixedSegments,
    /// Segments that start at that size and can grow.
    GrowingSegments,
    /// Uncompressed snapshot chunks of 512 bytes.
    SmallChunks,
    /// The life starts with a store that release 948f855 wrote, which also determines the unit and the segments.
    FirstFormat,
    /// The same for release 7ededbd.
    SecondFormat,
    /// `Driver::Caller`'s order of writes, instead of that of the background threads.
    NoThreads,
    /// Each term has one leader and entries have no leader tag, as with raft-rs.
    OneLeaderPerTerm,
    /// The application does not read its log after a start, so corruption stays unnoticed for longer.
    LazyReads,
    /// Every segment is pinned until it is archived.
    PinAll,
    /// At most two are.
    PinTwo,
    /// Snapshot chunks of 512 bytes that are compressed. This overrides `SmallChunks`.
    CompressedChunks,
    /// What the budgets of a scenario assume: small segments have 64 KiB, and only a step rewrites them.
    Budgets,
    /// The store starts with 24 groups, unless a release wrote it.
    ManyGroups,
    /// The life runs on real threads and files. It has no faults and no mirror, and is not deterministic.
    RealThreads,
}

impl Config {
    /// Draws the defaults for one life in five, and otherwise any mix.
    pub fn draw(random: &mut Random) -> Self {
        use Setting::*;
        const ODDS: &[(&[Setting], u64)] = &[
            (&[MirrorBoth, MirrorBoth, MirrorEither, MirrorStandby], 35),
            (&[Guard], 25),
            (&[Compression], 20),
            (&[Records], 30),
            (&[CatchUp], 40),
            (&[SmallUnit], 50),
            (&[FixedSegments, FixedSegments, GrowingSegments], 90),
            (&[SmallChunks], 70),
            (&[FirstFormat, SecondFormat], 8),
            (&[NoThreads], 15),
            (&[OneLeaderPerTerm], 30),
            (&[LazyReads], 50),
            (&[ManyGroups], 4),
            (&[RealThreads], 1),
        ];
        if random.below(5) == 0 { Self::default() } else { Self::with_odds(ODDS, random) }
    }

    /// Each row has settings that exclude each other, and the percentage of lives that have one of them.
    pub(super) fn with_odds(odds: &[(&[Setting], u64)], random: &mut Random) -> Self {
        let draw = |(settings, percent): &(&[Setting], u64)| {
            (random.below(100) < *percent).then(|| *random.pick(settings))
        };
        Self(odds.iter().filter_map(draw).collect())
    }

    /// Whether it has a setting.
    #[must_use]
    pub fn has(&self, setting: Setting) -> bool {
        self.0.contains(&setting)
    }

    /// The most groups that the application creates.
    pub(super) fn max_groups(&self) -> usize {
        if self.has(Setting::ManyGroups) && self.released_store().is_none() { 24 } else { 5 }
    }

    /// The mode of the mirror, if there is one.
    #[must_use]
    pub fn mirror(&self) -> Option<MirrorMode> {
        self.0.iter().find_map(|setting| match setting {
            Setting::MirrorBoth => Some(MirrorMode::Both),
            Setting::MirrorEither => Some(MirrorMode::Either),
            Setting::MirrorStandby => Some(MirrorMode::Standby),
            _ => None,
        })
    }

    /// Whether every write waits for this mirror member while it is in service.
    pub(super) fn awaits(&self, side: Side) -> bool {
        matches!(
            (self.mirror(), side),
            (Some(MirrorMode::Both), _) | (Some(MirrorMode::Standby), Side::First)
        )
    }

    /// The released store that the life starts with. It is built in, so that the command needs no checkout.
    pub(super) fn released_store(&self) -> Option<&'static Dir<'static>> {
        static FIRST: Dir =
            include_dir!("$CARGO_MANIFEST_DIR/../../tools/releases/golden/948f855/closed/0/store");
        static SECOND: Dir =
            include_dir!("$CARGO_MANIFEST_DIR/../../tools/releases/golden/7ededbd/closed/0/store");
        self.0.iter().find_map(|setting| match setting {
            Setting::FirstFormat => Some(&FIRST),
            Setting::SecondFormat => Some(&SECOND),
            _ => None,
        })
    }

    pub(super) fn create_options(&self, cluster: u64, node: u64) -> CreateOptions {
        let (unit, small) = if self.has(Setting::SmallUnit) { (512, 24 << 10) } else { (4096, 56 << 10) };
        let small = if self.has(Setting::Budgets) { 64 << 10 } else { small };
        // The state of all groups must fit a small part of a segment.
        let small = if self.has(Setting::ManyGroups) { 128 << 10 } else { small };
        let default = CreateOptions { unit, ..CreateOptions::new(cluster, node) };
        let factor = self.0.iter().find_map(|setting| match setting {
            Setting::FixedSegments => Some(1),
            Setting::GrowingSegments => Some(4),
            _ => None,
        });
        match factor {
            Some(factor) => {
                CreateOptions { segment_bytes: factor * small, first_segment_bytes: small, ..default }
            }
            None => default,
        }
    }

    /// The options of a store in one directory.
    pub(super) fn options(&self) -> Options {
        let pins = self.0.iter().find_map(|setting| match setting {
            Setting::PinAll => Some(1_000),
            Setting::PinTwo => Some(2),
            _ => None,
        });
        let default =
            Options { driver: Driver::Caller, unarchived_segments: pins.unwrap_or(0), ..Options::default() };
        let default = if self.has(Setting::Budgets) { Options { merge: None, ..default } } else { default };
        if self.has(Setting::CompressedChunks) {
            Options { chunk_bytes: 512, zstd_level: Some(1), ..default }
        } else if self.has(Setting::SmallChunks) {
            Options { chunk_bytes: 512, zstd_level: None, ..default }
        } else {
            default
        }
    }

    pub(super) fn builder(&self, go_on_with: Option<Side>) -> Builder {
        let mirror = self.mirror().map(|mode| Mirror { go_on_with, ..Mirror::new("mirror", mode) });
        Engine::builder()
            .options(Options { mirror, ..self.options() })
            .compression(if self.has(Setting::Compression) { Compression::Zstd } else { Compression::None })
            .catch_up_after_loss(self.has(Setting::CatchUp))
    }
}
