//! Items with `#[doc(hidden)]`, among which are the superseded names of releases.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// Defines [`SEND_AND_SYNC`], and a test that compiles only if it is true.
macro_rules! send_and_sync {
    ($($type:ty,)*) => {
        /// Released types whose definitions are hidden. Rustdoc does not list their `Send` and `Sync`.
        const SEND_AND_SYNC: &[&str] = &[$(stringify!($type)),*];

        #[test]
        fn the_hidden_types_are_send_and_sync() {
            fn require<T: Send + Sync>() {}
            $(require::<$type>();)*
        }
    };
}

send_and_sync! {
    seawall::vfs::OutOfDescriptors,
    seawall::vfs::Unusual,
    seawall::vfs::os::OsFile,
}

/// Whether a line of a listing says that one of those types is `Send` or `Sync`.
pub(crate) fn is_checked_by_test(line: &str) -> bool {
    let path = |written: &str| written.split(['<', ' ']).next().unwrap_or_default().to_owned();
    let implemented =
        [" core::marker::Send for ", " core::marker::Sync for "].map(|words| line.split_once(words));
    let mut types = implemented.into_iter().flatten().map(|(_, written)| path(written));
    types.any(|found| SEND_AND_SYNC.iter().any(|listed| path(listed) == found))
}

/// Removes the hidden items from the index of rustdoc's JSON, and the implementations of and for them.
pub(crate) fn remove(index: &mut Map<String, Value>) {
    let is_hidden = |item: &Value| {
        item["attrs"].as_array().into_iter().flatten().any(|attribute| attribute["other"] == "#[doc(hidden)]")
    };
    let hidden: BTreeSet<String> =
        index.iter().filter(|(_, item)| is_hidden(item)).map(|(id, _)| id.clone()).collect();
    index.retain(|_, item| {
        let block = &item["inner"]["impl"];
        let ids = [&item["id"], &block["trait"]["id"], &block["for"]["resolved_path"]["id"]];
        !ids.iter().any(|id| hidden.contains(&id.to_string()))
    });
}
