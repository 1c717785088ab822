//! Stops the build if a fork of raft-rs adds a field to a type that is stored. The adapter would silently drop that field.

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};

/// Destructures a message without `..`, so that an unlisted field is a compile error.
macro_rules! adapter_stores_only {
    ($message:ident: $($field:ident),*) => {
        const _: fn($message) = |message| {
            let $message {
                $($field: _,)*
                #[cfg(feature = "protobuf-codec")]
                unknown_fields: _,
                #[cfg(feature = "protobuf-codec")]
                cached_size: _,
            } = message;
        };
    };
}

adapter_stores_only!(Entry: entry_type, term, index, data, context, sync_log);
adapter_stores_only!(HardState: term, vote, commit);
adapter_stores_only!(ConfState: voters, learners, voters_outgoing, learners_next, auto_leave);
adapter_stores_only!(Snapshot: data, metadata);
adapter_stores_only!(SnapshotMetadata: conf_state, index, term);
