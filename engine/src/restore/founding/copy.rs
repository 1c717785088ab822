//! Writes the planned snapshots and entries into the new store. Each is verified again as it is read.

use std::collections::BTreeSet;

use seawall_format::envelope::Dictionary;

use super::invalid_sources;
use super::plan::{Piece, Plan, Snapshot};
use super::survey::{Survivor, find_chunk};
use crate::backup::BackupFile;
use crate::backup::entries::Wanted;
use crate::log::compression::Codec;
use crate::metadata::identity::Feature;
use crate::restore::loader::{Loader, NewStore};
use crate::types::error::{Error, Result};

/// A store that can hold the data of every source.
pub(super) fn new_store(sources: &[Survivor], node: u64) -> NewStore {
    let mut store = sources[0].salvage.new_store();
    for other in sources[1..].iter().map(|source| source.salvage.new_store()) {
        if other.options.segment_bytes > store.options.segment_bytes {
            store.options = other.options;
        }
        store.features |= other.features;
        store.dictionary = store.dictionary.or(other.dictionary);
    }
    store.options.node = node;
    // A loader cannot enable a feature, and the membership that an adapter encodes may need exact payloads.
    store.features |= Feature::ApplicationRecords.bit() | Feature::ExactPayloads.bit();
    store
}

pub(super) fn load(
    loader: &Loader<'_>,
    store: &NewStore,
    sources: &[Survivor],
    plans: &[Plan],
) -> Result<()> {
    loader.reserve(plans.iter().map(|plan| plan.state.weight()).sum())?;
    let mut written = BTreeSet::new();
    for plan in plans {
        loader.create_group(plan.group, &plan.state)?;
        let Some(Snapshot { pointer, manifest }) = &plan.snapshot else { continue };
        for chunk in manifest.iter().flat_map(|it| &it.chunks).filter(|chunk| written.insert(chunk.hash)) {
            let stored = find_chunk(sources, chunk)?.ok_or_else(unreadable)?;
            loader.write_chunk(chunk, &BackupFile::holding(chunk.file(loader.store(), &stored)))?;
        }
        loader.install(plan.group, *pointer, manifest.clone())?;
    }
    loader.begin_entries()?;
    // Each turn of a source is one sequential pass, for all groups whose next entries it has.
    let mut remaining: Vec<&[Piece]> = plans.iter().map(|plan| &plan.pieces[..]).collect();
    while let Some(source) = remaining.iter().find_map(|pieces| Some(pieces.first()?.source)) {
        let mut wanted = Vec::new();
        for (plan, pieces) in plans.iter().zip(&mut remaining) {
            let count = pieces.iter().take_while(|piece| piece.source == source).count();
            if count > 0 {
                wanted.push((plan.group, pieces[0].span.first..=pieces[count - 1].span.last));
                *pieces = &pieces[count..];
            }
        }
        copy_entries(loader, store.dictionary.as_ref(), &sources[source], wanted)?;
    }
    Ok(())
}

/// Every store trains its own dictionary, so the entries of all sources but one are compressed again.
fn copy_entries(
    loader: &Loader<'_>,
    dictionary: Option<&Dictionary>,
    source: &Survivor,
    wanted: Vec<Wanted>,
) -> Result<()> {
    let own = source.salvage.source.dictionary.as_ref();
    let codec = |of: Option<&Dictionary>| of.filter(|_| own != dictionary).cloned().map(Codec::new);
    let decoder = codec(own);
    let encoder = codec(dictionary);
    source.salvage.read_entries(wanted, |name, entry| {
        let mut entry = entry.map_err(|_| unreadable())?;
        if let Some(decoder) = &decoder {
            entry.data = decoder.decode(entry.data).ok_or_else(unreadable)?;
        }
        if let Some(encoder) = &encoder {
            entry.data = encoder.encode(&entry.data, true);
        }
        loader.append(name.group, entry).map(|()| true)
    })
}

fn unreadable() -> Error {
    invalid_sources(
        "have data that was verified, but cannot be read now; copy them to a reliable disk, and use the copies",
    )
}
