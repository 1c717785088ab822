//! The settings of `Builder` reach the store.

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Error, Feature, Options};
use seawall_testkit::fixtures::new_store;

fn small() -> CreateOptions {
    CreateOptions { segment_bytes: 1 << 16, ..CreateOptions::new(7, 1) }
}

fn features(vfs: &MemVfs) -> Vec<Feature> {
    Engine::open_in(vfs.clone(), Options::default()).unwrap().0.features()
}

#[test]
fn a_new_store_has_only_the_features_that_were_asked_for() {
    let (plain, exact) = (MemVfs::new(), MemVfs::new());
    Engine::builder().create_in(&plain, &small()).unwrap();
    Engine::builder().feature(Feature::ExactPayloads).create_in(&exact, &small()).unwrap();
    assert_eq!(features(&plain), []);
    assert_eq!(features(&MemVfs::from_image(exact.image())), [Feature::ExactPayloads]);
}

#[test]
fn opening_applies_the_options_the_headroom_and_the_features() {
    let vfs = new_store(&small());
    let builder = Engine::builder().feature(Feature::ExactPayloads).snapshot_headroom(3 << 20);

    let other_node = builder.clone().options(Options { expect: Some((7, 2)), ..Options::default() });
    assert!(matches!(other_node.open_in(vfs.clone()), Err(Error::WrongIdentity { .. })));
    assert_eq!(features(&vfs), []);

    let (engine, _) = builder.open_in(vfs.clone()).unwrap();
    assert!(engine.space().unwrap().snapshot_headroom_bytes >= 3 << 20);
    engine.close().unwrap();
    assert_eq!(features(&vfs), [Feature::ExactPayloads]);
}
