//! The guard file, through `Builder::guard_file`.

use seawall::vfs::mem::MemVfs;
use seawall::{Builder, CreateOptions, Engine, Entry, Error, Mirror, MirrorMode, Side, Vote};
use seawall_testkit::fixtures::{G, segments_of, without_threads};

fn guarded() -> (tempfile::TempDir, Builder) {
    let dir = tempfile::tempdir().unwrap();
    let builder = Engine::builder().options(without_threads()).guard_file(dir.path().join("guard"));
    (dir, builder)
}

fn started(builder: &Builder, create: &CreateOptions) -> seawall::Result<(MemVfs, Engine<MemVfs>)> {
    let vfs = MemVfs::new();
    builder.create_in(&vfs, create)?;
    let (engine, _) = builder.open_in(vfs.clone())?;
    engine.create_group(G).map(|()| (vfs, engine))
}

#[test]
fn a_copy_that_lacks_a_vote_or_an_open_is_refused_and_not_changed() {
    let (_dir, builder) = guarded();
    let (vfs, engine) = started(&builder, &segments_of(65_536)).unwrap();
    let refusal = |copy: &MemVfs| {
        let before = copy.image();
        let Err(Error::RolledBack { what, .. }) = builder.open_in(copy.clone()) else { panic!("it opens") };
        assert!(before.files.keys().all(|name| before.read(name) == copy.image().read(name)));
        what
    };
    let without_vote = MemVfs::from_image(vfs.image());
    engine.save_vote(G, Vote::new(1, 0, [])).and_then(|()| engine.maintain()).unwrap();
    assert_eq!(refusal(&without_vote), "position");
    let [crashed, without_open] = [(); 2].map(|()| MemVfs::from_image(vfs.image()));
    builder.open_in(crashed.clone()).unwrap().0.close().unwrap();
    assert_eq!(refusal(&without_open), "epoch");
    builder.open_in(crashed).unwrap();
}

#[test]
fn a_node_that_has_run_gets_only_a_replacement_which_rules_out_the_old_store() {
    let ((_dir, builder), create) = (guarded(), segments_of(65_536));
    let (old, engine) = started(&builder, &create).unwrap();
    engine.close().unwrap();
    assert!(matches!(started(&builder, &create), Err(Error::Guard { .. })));
    assert!(matches!(builder.create_in(&old, &create), Err(Error::NotEmpty { .. })));
    started(&builder, &CreateOptions { replacement: true, seed: Some([9; 16]), ..create.clone() }).unwrap();
    // Starts with a wrong id change nothing about that.
    for (nth, (node, replacement)) in (1..).zip([(2, false), (2, true), (3, false), (4, false), (5, false)]) {
        let seed = Some([nth; 16]);
        assert!(matches!(builder.open_in(old.clone()), Err(Error::Guard { .. })));
        started(&builder, &CreateOptions { node, replacement, seed, ..create.clone() }).unwrap();
        assert!(matches!(started(&builder, &create), Err(Error::Guard { .. })));
    }
}

#[test]
fn an_unreadable_file_refuses_all_but_a_replacement() {
    let ((dir, builder), create) = (guarded(), segments_of(65_536));
    let (vfs, engine) = started(&builder, &create).unwrap();
    engine.close().unwrap();
    for garbage in [&b""[..], b"{", &[0; 1536], &[b' '; 100_000]] {
        std::fs::write(dir.path().join("guard"), garbage).unwrap();
        assert!(matches!(builder.open_in(vfs.clone()), Err(Error::Guard { .. })));
    }
    let (new, engine) = started(&builder, &CreateOptions { replacement: true, ..create }).unwrap();
    engine.close().unwrap();
    builder.open_in(new).unwrap();
}

#[test]
fn two_old_members_are_refused_and_one_is_left_for_the_mirror_to_judge() {
    let (_dir, builder) = guarded();
    let builder =
        builder.adjust_options(|options| options.mirror = Some(Mirror::new("second", MirrorMode::Both)));
    let open = |members: [MemVfs; 2]| builder.open_mirrored_in(move |side: Side| members[side].clone());
    let members = [MemVfs::new(), MemVfs::new()];
    Engine::create_in(&members[0], &segments_of(65_536)).unwrap();
    let (engine, _) = open(members.clone()).unwrap();
    engine.create_group(G).unwrap();
    engine.resync().unwrap();
    engine.close().unwrap();
    let (images, (engine, _)) = (members.each_ref().map(|disk| disk.image()), open(members.clone()).unwrap());
    engine.append(G, &[Entry::command(1, 1, *b"later")]).and_then(|()| engine.close()).unwrap();
    assert!(matches!(open(images.clone().map(MemVfs::from_image)), Err(Error::RolledBack { .. })));
    let one_old = open([MemVfs::from_image(images[0].clone()), members[1].clone()]);
    assert!(matches!(one_old, Err(Error::Mirror { side: Side::First, .. })));
    open(members).unwrap();
}

#[test]
fn a_guard_file_inside_the_store_gets_a_warning() {
    for (guard, is_inside) in [("store/guard", true), ("store.guard", false)] {
        let dir = tempfile::tempdir().unwrap();
        let builder = Engine::builder().guard_file(dir.path().join(guard));
        builder.create(dir.path().join("store"), &segments_of(65_536)).unwrap();
        let (_, report) = builder.open(dir.path().join("store")).unwrap();
        assert_eq!(report.caveat.is_some_and(|text| text.contains("guard file is inside")), is_inside);
    }
}

#[test]
fn a_store_with_more_starts_than_it_remembers_is_refused_only_if_they_had_a_guard() {
    for is_abandoned in [false, true] {
        let (dir, builder) = guarded();
        let (vfs, engine) = started(&builder, &segments_of(65_536)).unwrap();
        engine.close().unwrap();
        let backup = MemVfs::from_image(vfs.image());
        let later = if is_abandoned { builder.clone() } else { Engine::builder() };
        for term in 1..40 {
            later.open_in(vfs.clone()).unwrap().0.save_vote(G, Vote::new(term, 0, [])).unwrap();
        }
        if is_abandoned {
            std::fs::remove_file(dir.path().join("guard")).unwrap();
            builder.open_in(backup).unwrap().0.close().unwrap();
            assert!(matches!(builder.open_in(vfs.clone()), Err(Error::Guard { .. })));
            // The error advises this if the store is the current one after all.
            std::fs::remove_file(dir.path().join("guard")).unwrap();
        }
        let (engine, _) = builder.open_in(vfs).unwrap();
        assert_eq!(engine.group(G).unwrap().vote, Some(Vote::new(39, 0, [])));
    }
}

#[test]
fn a_store_is_guarded_even_if_it_is_named_like_the_copy_of_a_migration() {
    let (dir, builder) = guarded();
    let store = dir.path().join("store.migrating");
    builder.create(&store, &segments_of(65_536)).unwrap();
    builder.open(&store).unwrap().0.close().unwrap();
    std::fs::remove_dir_all(&store).unwrap();
    assert!(matches!(builder.create(&store, &segments_of(65_536)), Err(Error::Guard { .. })));
}

#[test]
fn the_error_for_a_directory_does_not_advise_removing_it() {
    let (dir, builder) = guarded();
    std::fs::create_dir(dir.path().join("guard")).unwrap();
    let error = started(&builder, &segments_of(65_536)).err().unwrap();
    assert!(matches!(error, Error::Unusual { .. }));
    let error = error.to_string();
    assert!(error.contains("must name a file") && !error.contains("remove"), "{error}");
}
