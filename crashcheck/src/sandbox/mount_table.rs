//! Reads the mounts of this process's namespace.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::{fs, io};

use nix::mount::MsFlags;

pub(super) struct Mount {
    pub(super) point: PathBuf,
    /// The restrictions that a remount must repeat, because it would otherwise lift them.
    pub(super) flags: MsFlags,
}

pub(super) fn read() -> io::Result<Vec<Mount>> {
    Ok(fs::read("/proc/self/mountinfo")?.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

fn parse(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let point = unescape(fields.nth(4)?);
    let flag = |option: &[u8]| match option {
        b"nosuid" => MsFlags::MS_NOSUID,
        b"nodev" => MsFlags::MS_NODEV,
        b"noexec" => MsFlags::MS_NOEXEC,
        _ => MsFlags::empty(),
    };
    Some(Mount { point, flags: fields.next()?.split(|byte| *byte == b',').map(flag).collect() })
}

/// Decodes the octal escapes in a path.
fn unescape(text: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, later)) = rest.split_first() {
        let octal =
            later.get(..3).filter(|_| *first == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        let code = octal.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(code.unwrap_or(*first));
        rest = if code.is_some() { &later[3..] } else { later };
    }
    PathBuf::from(OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_gives_the_decoded_path_and_the_restrictions() {
        let mount = parse(b"1 2 0:3 / /a\\040b/\\134x\\0 rw,nosuid,noexec,relatime - tmpfs none rw").unwrap();
        assert_eq!(mount.point, PathBuf::from("/a b/\\x\\0"));
        assert_eq!(mount.flags, MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC);
    }
}
