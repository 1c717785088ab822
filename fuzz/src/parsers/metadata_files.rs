//! A snapshot's manifest, or a mirror's role file or resync journal. What decodes must survive being encoded again.

use seawall_format::checksum::seal;
use seawall_format::mend;
use seawall_format::mirror::{Badge, Journal};
use seawall_format::snapshot::Manifest;

use super::golden;

fn manifest(mut bytes: Vec<u8>) -> Option<Manifest> {
    let digest = mend::manifest(&mut bytes);
    Manifest::decode(&bytes, &digest).ok()
}

fn badge(bytes: &[u8]) -> Option<Badge> {
    let mut slot = *bytes.first_chunk()?;
    seal(&mut slot, 0);
    Badge::decode(&slot)
}

fn journal(mut bytes: Vec<u8>) -> Option<Journal> {
    (bytes.len() >= size_of::<u32>()).then(|| seal(&mut bytes, 0))?;
    Journal::decode(&bytes)
}

/// Decodes the input as each kind of file.
pub fn run(input: &[u8]) -> bool {
    let decoded = [
        manifest(input.to_vec()).map(|found| assert_eq!(manifest(found.encode()), Some(found))),
        badge(input).map(|found| assert_eq!(badge(&found.encode()), Some(found))),
        journal(input.to_vec()).map(|found| assert_eq!(journal(found.encode()), Some(found))),
    ];
    decoded.iter().any(Option::is_some)
}

/// The manifests and the role of a golden mirror member, and a journal of its files.
pub fn seeds() -> Vec<Vec<u8>> {
    let files = golden("tools/releases/golden/7ededbd/mirror/0/first");
    let role = files.iter().find_map(|(_, bytes)| badge(bytes)).expect("a role file");
    let lengths = files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect();
    let manifests = files.into_iter().filter_map(|(_, bytes)| Some(manifest(bytes)?.encode()));
    manifests.chain([role.encode().to_vec(), Journal::new(&role, &role, lengths).encode()]).collect()
}
