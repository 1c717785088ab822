//! A canonical text form of a tree, for comparing the model with a mounted file system.

use std::fmt::Write as _;
use std::path::Path;

use crate::record::session::read_start;
use crashcheck_core::image::Image;

/// The file that is written to make the file system commit; it is no part of an outcome.
pub const BYSTANDER: &str = ".bystander";

/// What mkfs.ext4 makes, and where e2fsck puts what has no name.
const LOST_AND_FOUND: &str = "lost+found";

/// Lists a tree's directories, links and files, with run-length encoded contents. Equal texts mean equal trees.
#[must_use]
pub fn words(image: &Image) -> String {
    let mut parts: Vec<String> = image.dirs.iter().map(|path| format!("{path}/")).collect();
    parts.extend(image.files.iter().map(|(path, content)| format!("{path}={}", runs(&content.to_bytes()))));
    parts.extend(image.links.iter().map(|(path, target)| format!("{path}->{target}")));
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(" ") }
}

fn runs(bytes: &[u8]) -> String {
    let mut text = String::new();
    for run in bytes.chunk_by(|a, b| a == b) {
        let letter = run[0];
        let shown =
            if letter.is_ascii_alphabetic() { char::from(letter).to_string() } else { letter.to_string() };
        let plus = if text.is_empty() { "" } else { "+" };
        write!(text, "{plus}{}x{shown}", run.len()).expect("writing to a String cannot fail");
    }
    if text.is_empty() { "empty".to_owned() } else { text }
}

/// What is mounted somewhere, as a tree.
///
/// # Errors
/// If it cannot be read.
pub fn read(root: &Path) -> anyhow::Result<Image> {
    let mut image = read_start(root, u64::MAX)?.recording.trace.initial;
    image.files.retain(|path, _| path != BYSTANDER && !path.starts_with(LOST_AND_FOUND));
    image.dirs.retain(|path| !path.starts_with(LOST_AND_FOUND));
    Ok(image)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_mounted_tree_has_the_canonical_text() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("d")).unwrap();
        fs::create_dir(root.path().join(LOST_AND_FOUND)).unwrap();
        let bytes = [vec![b'A'; 600], vec![0; 3], vec![b'B'; 2]].concat();
        fs::write(root.path().join("d/f"), &bytes).unwrap();
        fs::write(root.path().join("e"), b"").unwrap();
        fs::write(root.path().join(BYSTANDER), b"x").unwrap();
        let image = read(root.path()).unwrap();
        assert_eq!(words(&image), "d/ d/f=600xA+3x0+2xB e=empty");
        assert_eq!(words(&Image::default()), "nothing");
    }
}
