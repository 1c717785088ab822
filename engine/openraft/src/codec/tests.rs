//! Tests of the codec: round trips, sizes, refusals, corrupt bytes, and when a store gets the new format.

mod model;

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use fastrand::Rng;
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Options};
use serde::de::IgnoredAny;

use super::format::{BYTE_SEQ, MAP, MARKER, MAX_DEPTH, NEWTYPE, SEQ, SOME, STR, is_exact};
use super::*;
use model::{Any, Generator, Hex};

const OLD_STORE: Policy = Policy { prefer_exact: false, max_bytes: 1 << 20 };
const NEW_STORE: Policy = Policy { prefer_exact: true, ..OLD_STORE };

/// Runs `test` for the seeds in `CODEC_SEEDS` (`FIRST..END`), or for the first `default`.
fn for_seeds(default: u64, test: impl Fn(&mut Generator)) {
    struct Replay(u64);
    impl Drop for Replay {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!(
                    "replay: CODEC_SEEDS={}..{} cargo test -p seawall-openraft --lib",
                    self.0,
                    self.0 + 1
                );
            }
        }
    }
    let seeds = std::env::var("CODEC_SEEDS").unwrap_or(format!("0..{default}"));
    let (first, end) = seeds.split_once("..").expect("CODEC_SEEDS is FIRST..END");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let _replay = Replay(seed);
        test(&mut Generator(Rng::with_seed(seed)));
    }
}

/// Checks the value against both kinds of store, and returns its size in the exact format.
#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> usize {
    let [old, new] = [OLD_STORE, NEW_STORE].map(|policy| {
        let bytes = policy.encode(value).unwrap();
        assert_eq!(&decode::<T>(&bytes).unwrap(), value);
        assert_eq!(policy.check::<T>(value).unwrap(), bytes.len() as u64);
        assert!(encodings(value).contains(&bytes));
        bytes
    });
    assert!(is_exact(&new));
    let released = rmp_serde::to_vec_named(value).unwrap();
    let survives =
        OLD_STORE.fits(&released) && rmp_serde::from_slice::<T>(&released).is_ok_and(|back| back == *value);
    assert_eq!(old, if survives { released } else { new.clone() }, "{value:?}");
    new.len()
}

#[track_caller]
fn refusal<T: Serialize + DeserializeOwned>(value: &T) -> String {
    let [old, new] = [OLD_STORE, NEW_STORE].map(|policy| policy.check::<T>(value).unwrap_err());
    assert_eq!([old.kind(), new.kind()], [io::ErrorKind::InvalidInput; 2]);
    new.to_string()
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Either<A, B> {
    First(A),
    Second(B),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Put { value: T },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Chain {
    End,
    Link(Box<Chain>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Nest(Option<Box<Nest>>);

#[test]
fn every_value_comes_back_equal_and_message_pack_is_kept_where_it_works() {
    for_seeds(3000, |generator| _ = round_trip(&generator.any(4, false)));
}

#[test]
fn untagged_variants_that_only_look_alike_come_back() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Meters(u32);
    round_trip(&Either::<u32, Meters>::Second(Meters(5)));
    round_trip(&Either::<String, Chain>::Second(Chain::End));
    round_trip(&Either::<String, char>::Second('a'));
    round_trip(&Either::<Vec<u8>, serde_bytes::ByteBuf>::Second(vec![1, 2].into()));
    round_trip(&Either::<(), Option<()>>::Second(Some(())));
}

#[test]
fn bytes_are_stored_at_their_own_size() {
    const SIZE: usize = 900_000;
    let mut bytes = vec![0; SIZE];
    Rng::with_seed(1).fill(&mut bytes);
    assert!(rmp_serde::to_vec_named(&bytes).unwrap().len() > SIZE * 14 / 10);
    assert_eq!(round_trip(&bytes), SIZE + 7);
    assert_eq!(round_trip(&serde_bytes::ByteBuf::from(bytes.clone())), SIZE + 7);
    bytes.truncate(60_000);
    assert_eq!(round_trip(&Hex(bytes.clone())), 60_005);
    assert_eq!(round_trip(&Tagged::Put { value: bytes }), 60_022);
    assert_eq!(round_trip(&[0xff_u8; 32]), 36);
}

#[test]
fn the_bytes_of_the_format_never_change() {
    let value =
        (Tagged::Put { value: Some(None::<()>) }, vec![1_u8, 255], (7_u8, -300_i32), 'é', 1.0_f32, true);
    let compact =
        b"\xc1\x00\xf8\xf9\xb4type\xb3Put\xb5value\xf4\xf3\xfa\xd2\x01\xff\xf8\x07\x7c\x57\x02\xfa\xab\xe9\
        \xf6\x00\x00\x80\x3f\xf2\xfa";
    assert_eq!(NEW_STORE.encode(&value).unwrap(), compact);
    let numbers = (10_u16, 11_u32, 1_u64 << 16, 1_u128 << 32, -1_i8, 1_i16, 0_i64, -2_i128, -0.0_f64, false);
    let compact = b"\xc1\x00\xf8\x1a\x2b\x0b\x3d\0\0\x01\0\x4e\0\0\0\0\x01\0\0\0\x51\x62\x80\x93\xf7\0\0\0\0\0\0\0\x80\xf1\xfa";
    assert_eq!(NEW_STORE.encode(&numbers).unwrap(), compact);
    assert_eq!(NEW_STORE.encode(&Hex(vec![9])).unwrap(), b"\xc1\x00\xc1\x09");
    assert_eq!(READABLE.encode(&IpAddr::from([1, 2, 3, 4])).unwrap(), b"\xc1\x01\xb71.2.3.4");
    assert_eq!(
        EXPLICIT.encode(&(Nest(None), Chain::End)).unwrap(),
        b"\xc1\x02\xf8\xf5\xf3\xf9\xb3End\xf0\xfa\xfa"
    );
}

#[test]
fn a_value_that_serde_cannot_deserialize_is_never_stored() {
    let wide = Tagged::Put { value: 1_u128 };
    assert!(refusal(&wide).contains("u128"));
    assert!(NEW_STORE.encode(&wide).is_err() && OLD_STORE.encode(&wide).is_err());
}

#[test]
fn a_value_that_serde_changes_is_refused_by_check_and_loses_nothing_else_if_stored() {
    let ambiguous = || Either::<u8, u64>::Second(5);
    assert!(refusal(&ambiguous()).contains("would come back changed"));
    assert_eq!(OLD_STORE.encode(&ambiguous()).unwrap(), [5]);
    let bytes = OLD_STORE.encode(&(ambiguous(), Some(None::<u8>))).unwrap();
    assert_eq!(decode(&bytes).ok(), Some((Either::<u8, u64>::First(5), Some(None::<u8>))));
}

#[test]
fn the_size_limit_is_exact() {
    let largest = NEW_STORE.max_bytes as usize - 7;
    assert_eq!(round_trip(&vec![200_u8; largest]) as u64, NEW_STORE.max_bytes);
    for size in [largest + 1, largest * 2] {
        assert!(refusal(&vec![200_u8; size]).contains("an entry holds at most 1048576"));
    }
}

#[test]
fn the_deepest_value_fits_in_the_stack_of_a_tokio_thread() {
    let test = || {
        let chain = |links| (0..links).fold(Chain::End, |chain, _| Chain::Link(Box::new(chain)));
        let nest = |levels| (1..levels).fold(Nest(None), |nest, _| Nest(Some(Box::new(nest))));
        let json = |levels| (0..levels).fold(serde_json::Value::Null, |json, _| vec![json].into());
        fn survives<T: Serialize + DeserializeOwned + PartialEq>(value: T) -> bool {
            decode::<T>(&OLD_STORE.encode(&value).unwrap()).unwrap() == value
        }
        assert!(survives(chain(MAX_DEPTH)) && survives(nest(MAX_DEPTH / 2)) && survives(json(MAX_DEPTH)));
        assert!(survives(json(MESSAGE_PACK_DEPTH)));
        assert!(refusal(&chain(MAX_DEPTH + 1)).contains("nested more than"));
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn corrupt_bytes_are_refused_without_exhausting_stack_or_memory() {
    let huge = |kind: u8| [&[kind | 14], &[0x7f; 8][..]].concat();
    let links = b"\xf9\xb4Link".repeat(100_000);
    let endless = [SEQ, MAP, SOME, NEWTYPE].map(|tag| vec![tag; 100_000]);
    for body in endless.into_iter().chain([links, huge(STR), huge(BYTE_SEQ), vec![]]) {
        let bytes = [&[MARKER, 0], &body[..]].concat();
        assert_eq!(decode::<IgnoredAny>(&bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(decode::<serde_json::Value>(&bytes).is_err() && decode::<Vec<u8>>(&bytes).is_err());
        assert!(decode::<Chain>(&bytes).is_err() && decode::<Nest>(&bytes).is_err());
    }
    assert!(
        decode::<Nest>(&[MARKER, 0, 1]).is_err()
            && decode::<Vec<Nest>>(&[MARKER, 0, BYTE_SEQ | 1, 1]).is_err()
    );
    assert!(decode::<u8>(&[MARKER, 3, 1]).unwrap_err().to_string().contains("too new"));
    for_seeds(1000, |generator| {
        let mut bytes = NEW_STORE.encode(&generator.any(3, false)).unwrap();
        let at = generator.0.usize(..bytes.len());
        assert!(decode::<Any>(&bytes[..at]).is_err());
        assert!(decode::<Any>(&[&bytes[..], &[0]].concat()).is_err());
        bytes[at] = generator.0.u8(..);
        let _ = (decode::<Any>(&bytes), decode::<IgnoredAny>(&bytes));
    });
}

#[test]
fn a_later_version_of_a_type_reads_earlier_entries() {
    #[derive(Serialize, Deserialize)]
    struct Before {
        removed: BTreeMap<u8, Option<Chain>>,
        count: u8,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct After {
        count: Option<u64>,
        added: Option<String>,
    }
    let bytes = NEW_STORE.encode(&Before { removed: [(1, Some(Chain::End))].into(), count: 200 }).unwrap();
    assert_eq!(decode::<After>(&bytes).unwrap(), After { count: Some(200), added: None });
}

#[test]
fn fingerprints_of_small_sets_are_distinct() {
    let print =
        |set: u16| Fingerprint::of(&(0..10_u8).filter(|bit| set >> bit & 1 == 1).collect::<HashSet<_>>());
    let prints: Vec<_> = (0..1024).map(|set| print(set).unwrap()).collect();
    for (set, expected) in (0..).zip(&prints) {
        assert!(print(set).unwrap() == *expected);
        assert_eq!(prints.iter().filter(|other| *other == expected).count(), 1);
    }
}

#[test]
fn a_store_gets_the_feature_with_the_first_value_that_needs_it() {
    let vfs = MemVfs::new();
    Engine::create_in(
        &vfs,
        &CreateOptions { segment_bytes: 64 << 10, unit: 512, ..CreateOptions::new(1, 1) },
    )
    .unwrap();
    let (engine, _) = Engine::open_in(vfs, Options::default()).unwrap();
    let (plain, nested) = (Some(Some(1_u8)), Some(None::<u8>));
    assert_eq!(encode(&engine, &plain).unwrap(), [1]);
    let size = check_command(&engine, &nested).unwrap();
    assert!(check_command(&engine, &"x".repeat(engine.max_entry_bytes() as usize)).is_err());
    assert!(!engine.has_feature(Feature::ExactPayloads));

    let payload = BTreeMap::from([("Normal".to_owned(), nested)]);
    assert_eq!(encode(&engine, &payload).unwrap().len() as u64, size);
    assert!(engine.has_feature(Feature::ExactPayloads));
    assert!(is_exact(&encode(&engine, &plain).unwrap()));
    assert_eq!(encode_portable(&engine, &plain).unwrap(), [1]);
}

#[test]
fn a_repair_is_offered_no_encoding_that_changes_the_value() {
    let value = Some(None::<u8>);
    let decoded: Vec<Option<Option<u8>>> =
        encodings(&value).iter().map(|bytes| decode(bytes).unwrap()).collect();
    assert!(!decoded.is_empty() && decoded.iter().all(|copy| *copy == value), "{decoded:?}");
}

/// A replacement looks for its rejoin token in the stored bytes.
#[test]
fn ascii_strings_and_bytes_appear_unchanged_in_every_encoding() {
    let token = "rejoin-3-1-0-00ff-1";
    let value = (token, token.as_bytes(), [b"\xff", token.as_bytes()].concat());
    for encoding in EXACT_FIRST {
        let bytes = encoding.encode(&value).unwrap();
        assert_eq!(String::from_utf8_lossy(&bytes).matches(token).count(), 3, "{bytes:?}");
    }
}
