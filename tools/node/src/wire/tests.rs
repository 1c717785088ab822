//! Frames that nodes of each release exchanged. A line of a file has the frames of one exchange, in hexadecimal.

use std::collections::BTreeSet;
use std::process::Command;

use openraft::raft::{TransferLeaderResponse, VoteResponse};

use super::*;
use crate::consensus::Failure;
use crate::messages::{AppendReply, Request};
use crate::{Outcome, Types};

fn released<const N: usize>(release: &str, file: &str) -> Vec<[Vec<u8>; N]> {
    let archive = format!("{}/tests/released/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let text = Command::new("tar").args(["-xzOf", &archive, file]).output().unwrap().stdout;
    let frame = |hex: &str| {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    };
    let exchange = |line: &str| line.split(' ').map(frame).collect::<Vec<Vec<u8>>>().try_into().unwrap();
    str::from_utf8(&text).unwrap().lines().map(exchange).collect()
}

#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> T {
    let value = decode(bytes).unwrap();
    assert_eq!(encode(&value).unwrap(), bytes);
    value
}

#[test]
fn released_requests_and_replies_keep_their_encoding() {
    check_exchanges("ea81978", &[0, 1, 2, 3, 4, 5, 6, 7]);
    // These do not send `TakeSnapshot` while they serve.
    check_exchanges("8781872", &[0, 1, 2, 3, 4, 5, 7]);
    check_exchanges("61b2db1", &[0, 1, 2, 3, 4, 5, 7]);
}

/// `expected_kinds` are the variants of [`Request`] that the release sends.
fn check_exchanges(release: &str, expected_kinds: &[u8]) {
    let (mut kinds, mut appends, mut transfers) = (BTreeSet::new(), BTreeSet::new(), 0);
    for [sent, reply] in released(release, "wire/requests.txt") {
        kinds.insert(sent[0]);
        let mut request = decode(&sent).unwrap();
        if let (Request::Vote(vote), Some(1), "ea81978") = (&mut request, sent.last(), release) {
            assert_eq!(vote.leadership_transfer_from.replace(vote.vote), None);
            assert!(encode(&request).unwrap().starts_with(&sent));
            round_trip::<Request>(&encode(&request).unwrap());
        } else {
            round_trip::<Request>(&sent);
        }
        if matches!(&request, Request::Vote(vote) if vote.leadership_transfer_from.is_some()) {
            transfers += 1;
        }
        let Ok(reply) = round_trip::<Result<Bytes, String>>(&reply) else { continue };
        match request {
            Request::Append(request) => {
                let (previous, last) = (request.prev_log_id, request.last_log_id());
                let result = round_trip::<AppendReply>(&reply).into_result(previous, last).unwrap();
                appends.insert((reply[0], result.is_ok()));
                assert_eq!(encode(&AppendReply::new(result, last)).unwrap(), reply);
            }
            Request::PreVote(_) | Request::Vote(_) => _ = round_trip::<VoteResponse<Types>>(&reply),
            Request::TransferLeader(_) => _ = round_trip::<TransferLeaderResponse<Types>>(&reply),
            Request::Transfer(_) | Request::Fetch(_) => _ = round_trip::<Bytes>(&reply),
            Request::TakeSnapshot => round_trip(&reply),
            Request::ForLeader(_) => _ = round_trip::<Result<(u64, Vec<Outcome>), Failure>>(&reply),
        }
    }
    assert_eq!(Vec::from_iter(kinds), expected_kinds);
    assert_eq!(appends, [(0, true), (2, false), (3, false)].into());
    assert!(transfers > 0);
}

#[test]
fn a_released_handshake_is_valid() {
    for release in ["ea81978", "8781872", "61b2db1"] {
        let [challenge, hello, verdict] = &released(release, "wire/handshake.txt")[0];
        let Hello { cluster, callee, nonce, proof } = round_trip(hello);
        let (peers, nonces) = (Peers::new(cluster, callee, b""), [round_trip(challenge), nonce]);
        assert_eq!(peers.proof("caller", callee, nonces), proof);
        assert_eq!(
            peers.proof("callee", callee, nonces),
            round_trip::<Result<[u8; 32], String>>(verdict).unwrap()
        );
    }
}

#[test]
fn a_released_inquiry_is_valid_and_its_introduction_keeps_its_encoding() {
    let [challenge, hello, _, introduction] = &released("61b2db1", "wire/introduction.txt")[0];
    let Hello { cluster, callee, nonce, proof } = round_trip(hello);
    assert_eq!([cluster, callee], [UNKNOWN; 2]);
    assert_eq!(Peers::new(1, 1, b"").proof("caller", callee, [round_trip(challenge), nonce]), proof);
    let Introduction { id, cluster, has_data } = round_trip(introduction);
    assert_eq!((id, cluster, has_data), (3, 1, true));
}
