//! Scoreboard rows for double bit flips, arbitrary input bytes, and a permanently full disk.

use seawall::internals::hostile;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Epoch, GroupId, Incarnation, LeaderTag, LogId, Position, SegmentId, Vote};
use seawall_format::frame::{self, Draft, FrameKind, Place, Probe};
use seawall_format::record::{Kind, Name, Record};

use super::{COUNTED, Row, Size, case, matrix};
use crate::frames::frames;
use crate::images::flip;
use crate::options::{create_options, open};
use crate::panics::quiet_result;
use crate::random::Random;
use crate::sweeps::media::{Known, Outcome};
use crate::tally::{Piece, Tally};

const PLACE: Place = Place { store: [3; 16], segment: SegmentId(9), epoch: Epoch(4), unit: 512 };
/// Every pair of bits is flipped in this many bytes at the start of a frame.
const BYTES: usize = 256;
/// Every pair of bits is flipped in this many bytes of a segment, each followed by a full recovery.
const OPENED: usize = 2048;

/// A frame of one record of a kind, with data that fills it up to [`BYTES`].
fn frame_of(kind: Kind) -> Vec<u8> {
    let name = Name {
        kind,
        group: GroupId(5),
        incarnation: Incarnation(2),
        id: LogId::new(17, 3),
        leader: LeaderTag::new(b"leader").expect("short"),
    };
    let records = [Record { name, data: (0..110_u8).collect::<Vec<_>>().into() }];
    let draft = Draft {
        kind: FrameKind::Batch,
        records: &records,
        echo: &[],
        state: &[],
        first: Position(40),
        mark: Position(39),
        chain: 77,
        offset: 1024,
        twin: false,
        apart: usize::MAX,
    };
    frame::encode(&draft, &PLACE).bytes
}

fn holds(bytes: &[u8]) -> bool {
    let Probe::Frame(header) = frame::probe(bytes, &PLACE, 1024) else { return false };
    frame::open(bytes, &header, PLACE.salt()).is_ok()
}

/// Decodes a frame of each record kind with every pair of bits flipped. The full size also recovers whole stores.
pub(super) fn two_bits(row: &mut Row, size: Size, piece: &Piece) {
    let through_open = size.pick("", "; every pair in 2 KiB of a segment, through open");
    row.what = format!("every pair in the first 256 bytes of a frame of each of 10 kinds{through_open}");
    let sound = Kind::ALL.iter().map(|kind| (*kind, frame_of(*kind))).collect::<Vec<_>>();
    for (kind, bytes) in sound.iter().filter(|(_, bytes)| !holds(bytes)) {
        let (kind, len) = (kind.name(), bytes.len());
        row.tally.tell(format!("a frame of {kind} with {len} bytes fails to decode unmodified"));
    }
    let known = Known::unclean();
    let decoded = sound.iter().flat_map(|frame| (0..BYTES * 8).map(move |bit| (Some(frame), bit)));
    let opened = (0..size.pick(0, OPENED * 8)).map(|bit| (None, bit));
    row.run(piece, decoded.chain(opened), |_, (frame, first)| match frame {
        Some((kind, bytes)) => decode_pairs(*kind, bytes, first),
        None => open_pairs(&known, first as u64),
    });
}

/// Flips one bit of a frame together with each later one.
fn decode_pairs(kind: Kind, bytes: &[u8], first: usize) -> Tally {
    let mut tally = Tally::of(COUNTED);
    let mut bytes = bytes.to_vec();
    bytes[first / 8] ^= 1 << (first % 8);
    for second in first + 1..BYTES * 8 {
        bytes[second / 8] ^= 1 << (second % 8);
        if holds(&bytes) {
            tally.wrong("silent", format!("{}: bits {first} and {second}", kind.name()));
        }
        bytes[second / 8] ^= 1 << (second % 8);
    }
    tally["cases"] = (BYTES * 8 - 1 - first) as u64;
    tally
}

/// Flips one bit of the newest segment's frames together with each later one.
fn open_pairs(known: &Known, first: u64) -> Tally {
    let mut tally = Tally::of(COUNTED);
    let file = matrix::newest(&known.image);
    let start = frames(&known.image, &file).first().expect("it has frames").at * 8;
    let once = flip(&known.image, &file, start + first);
    for second in first + 1..OPENED as u64 * 8 {
        let outcome = match known.probe(flip(&once, &file, start + second)) {
            // The flips may hit two sectors, so the single-sector guarantee does not apply.
            Outcome::Unrepaired(_) => Outcome::Reported,
            outcome => outcome,
        };
        tally.add(outcome.tally(&format!("{file}: bits {} and {}", start + first, start + second)));
    }
    tally
}

/// Checks that random bytes and heavily corrupted stores cause no panic.
pub(super) fn hostile(row: &mut Row, size: Size, piece: &Piece) {
    let seed = row.seed;
    row.what = format!("random frames and segments, and stores with up to 64 changed bytes, seed {}", seed.0);
    let files = Known::unclean().image.files;
    let files: Vec<_> = files.into_iter().map(|(name, content)| (name, content.to_bytes())).collect();
    row.run(piece, 0..size.pick(60_000, 10_000_000), |number, _: u64| {
        let attacked = quiet_result(|| attack(seed.of_case(number), &files));
        case(attacked.map_err(|panic| ("panics", format!("case {number}: {panic}"))))
    });
}

fn attack(number: u64, files: &[(String, Vec<u8>)]) {
    let mut random = Random::new(number ^ 0x5eed);
    let mut bytes = |most| {
        let len = random.index(most);
        random.bytes(len)
    };
    match number % 3 {
        0 => hostile::decode_frame(&bytes(2048)),
        1 => hostile::scan_segment(&bytes(4096)),
        _ => {
            let mut files = files.to_vec();
            let mut random = Random::new(number);
            for _ in 0..=random.below(64) {
                let file = random.index(files.len());
                let content = &mut files[file].1;
                if !content.is_empty() {
                    let at = random.index(content.len());
                    content[at] = random.byte();
                }
            }
            let named: Vec<(&str, &[u8])> = files.iter().map(|(n, b)| (n.as_str(), b.as_slice())).collect();
            hostile::open_directory(&named);
        }
    }
}

/// Saves many votes on a full disk, and checks that a restart recovers the last.
pub(super) fn votes_on_a_full_disk(votes: u64) -> Tally {
    let group = GroupId(1);
    let mem = MemVfs::new();
    let vote = |n: u64| Vote::new(n, 0, n.to_le_bytes());
    let tried = || -> seawall::Result<Option<Vote>> {
        Engine::create_in(&mem, &create_options(512))?;
        let (engine, _) = open(&mem)?;
        engine.create_group(group)?;
        engine.maintain()?;
        mem.set_capacity(Some(0));
        for n in 1..=votes {
            engine.save_vote(group, vote(n))?;
        }
        drop(engine);
        let (engine, _) = open(&mem)?;
        Ok(engine.group(group)?.vote)
    };
    let mut tally = case(match tried() {
        Ok(last) if last == Some(vote(votes)) => Ok(()),
        Ok(last) => Err(("silent", format!("vote {votes} on a full disk, and after the restart {last:?}"))),
        Err(e) => Err(("false_alarms", format!("a vote on a full disk: {e}"))),
    });
    tally["cases"] = votes;
    tally
}
