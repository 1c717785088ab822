//! Supervised peers take a migrated store for its source, and so notice if that was an old copy.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use raft::RawNode;
use raft::eraftpb::Message;
use seawall::{CreateOptions, Engine, GroupId, Options};
use seawall_raft::{Action, Group, Running, Supervisor, Writer};

use super::temporary;
use crate::raft_rs::migrate;
use crate::{Migration, Source};

fn open(path: &Path, id: u64, is_new: bool) -> Group {
    if is_new {
        Engine::create(path, &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, id) })
            .unwrap();
    }
    Group::open(&Arc::new(Engine::open(path, Options::default()).unwrap().0), 1).unwrap()
}

fn handle_ready(raw: &mut RawNode<Group>) -> Vec<Message> {
    let mut ready = raw.ready();
    let mut writer = Writer::new(raw.store().engine());
    writer.ready(raw.store(), &ready).unwrap();
    writer.submit().unwrap().wait().unwrap();
    [ready.take_messages(), ready.take_persisted_messages(), raw.advance(ready).take_messages()].concat()
}

/// Runs two of three voters for some rounds, and returns the stale groups of the second.
fn run(paths: [&Path; 2]) -> Vec<GroupId> {
    let groups = [1, 2].map(|id| open(paths[id - 1], id as u64, false));
    let supervisors = [1, 2].map(|id| Supervisor::new(&groups[id - 1], id as u64));
    let mut rafts: [Option<RawNode<Group>>; 2] = [None, None];
    let mut mail: Vec<Message> = Vec::new();
    for round in 0..15 {
        for ((id, raft), supervisor) in (1..).zip(&mut rafts).zip(&supervisors) {
            let call = |to, request: &[u8]| Some(supervisors.get(to as usize - 1)?.serve(request));
            if let Action::Start = supervisor.step(raft.as_ref().map(Running::of), call).unwrap() {
                let group = groups[id as usize - 1].clone();
                let config = raft::Config { applied: group.applied().unwrap(), ..raft::Config::new(id) };
                *raft = RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!())).ok();
            }
            let Some(raw) = raft else { continue };
            if id == 1 && round == 4 {
                raw.campaign().unwrap();
            }
            for message in mail.extract_if(.., |it| it.to == id && supervisor.admits(it.from)) {
                raw.step(message).unwrap();
            }
            mail.extend(handle_ready(raw));
        }
    }
    assert!(groups[0].engine().record(GroupId(1), "seawall/history/replicas").unwrap().is_some());
    groups[1].engine().stale_groups()
}

#[test]
fn a_migrated_store_is_stale_only_if_its_source_was_old() {
    for is_old in [false, true] {
        let (_dir, [peer, current, image, new]) = temporary(["peer", "current", "image", "new"]);
        for (id, path) in [(1, &peer), (2, &current)] {
            open(path, id, true).bootstrap(&([1, 2, 3], []).into(), b"").unwrap();
        }
        assert_eq!(run([&peer, &current]), []);
        assert!(Command::new("cp").arg("-r").args([&current, &image]).status().unwrap().success());
        assert_eq!(run([&peer, &current]), []);
        migrate(
            Migration::new(if is_old { &image } else { &current }, &new, 2),
            |path| Ok(Source::of_node(open(path, 2, false), 2)),
            |path, is_new| Ok(open(path, 2, is_new)),
        )
        .unwrap();
        assert_eq!(run([&peer, &new]), Vec::from_iter(is_old.then_some(GroupId(1))));
    }
}
