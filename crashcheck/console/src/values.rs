//! Parsers for the values of options: sizes and durations with units, and paths.
//!
//! A number without a unit is in the unit that the parser's name gives. Size units are powers of 1024 however they
//! are spelled, so that `64M`, `64MB` and `64MiB` are all the same valid segment size.

use std::any::TypeId;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Command, ValueHint};

/// The `value_hint` of a path argument that is read and may be `-`. Every other path argument refuses `-`.
pub const FILE_OR_STDIN: ValueHint = ValueHint::FilePath;

/// The `value_hint` of a path argument that may also be a URL.
pub const DIR_OR_URL: ValueHint = ValueHint::DirPath;

const MIB: u64 = 1 << 20;

/// Longer durations are cut to this, about 136 years, so that adding one to the current time cannot overflow.
const FOREVER: Duration = Duration::from_secs(1 << 32);

fn size(text: &str, plain_unit: u64) -> Result<u64, String> {
    const MAX_DIGITS: usize = u64::MAX.ilog10() as usize + 1;
    let config = parse_size::Config::new().with_binary().with_default_factor(plain_unit);
    let too_large = || "the size is too large".to_owned();
    if text.bytes().filter(u8::is_ascii_digit).count() > MAX_DIGITS {
        return Err(too_large());
    }
    config.parse_size(text.strip_prefix('+').unwrap_or(text)).map_err(|e| match e {
        parse_size::Error::PosOverflow => too_large(),
        _ => {
            let plain = if plain_unit == MIB { "MiB" } else { "bytes" };
            format!("give a number of {plain}, or a size with a unit such as 512K, 64M or 2GiB")
        }
    })
}

/// A size in bytes. A plain number is bytes.
///
/// # Errors
/// If the text is not a size, or `T` cannot hold it.
pub fn bytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = size(text, 1)?;
    T::try_from(bytes)
        .map_err(|_| format!("{bytes} bytes is too {}", if bytes == 0 { "small" } else { "large" }))
}

/// A size in bytes. A plain number is MiB.
///
/// # Errors
/// If the text is not a size.
pub fn mib_as_bytes(text: &str) -> Result<u64, String> {
    size(text, MIB)
}

/// A size in MiB. A plain number is MiB.
///
/// # Errors
/// If the text is not a size, or not a multiple of 1 MiB.
pub fn whole_mib(text: &str) -> Result<u64, String> {
    let bytes = size(text, MIB)?;
    if bytes % MIB == 0 { Ok(bytes / MIB) } else { Err("give a multiple of 1 MiB".to_owned()) }
}

fn duration(
    text: &str,
    plain: fn(u64) -> Duration,
    plain_unit: &str,
    plain_name: &str,
) -> Result<Duration, String> {
    if let Ok(count) = text.parse() {
        return Ok(plain(count).min(FOREVER));
    }
    let is_fraction = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match humantime::parse_duration(&format!("{text}{}", if is_fraction { plain_unit } else { "" })) {
        Ok(duration) => Ok(duration.min(FOREVER)),
        Err(_) => Err(format!(
            "give a number of {plain_name}, or a duration with a unit such as 200ms, 1.5s or 10m"
        )),
    }
}

/// A duration. A plain number is seconds.
///
/// # Errors
/// If the text is not a duration.
pub fn seconds(text: &str) -> Result<Duration, String> {
    duration(text, Duration::from_secs, "s", "seconds")
}

/// A duration. A plain number is milliseconds.
///
/// # Errors
/// If the text is not a duration.
pub fn millis(text: &str) -> Result<Duration, String> {
    duration(text, Duration::from_millis, "ms", "milliseconds")
}

/// A duration in seconds, rounded up. A plain number is seconds.
///
/// # Errors
/// If the text is not a duration.
pub fn whole_seconds(text: &str) -> Result<u64, String> {
    seconds(text).map(|duration| duration.as_secs() + u64::from(duration.subsec_nanos() > 0))
}

/// A duration in milliseconds, rounded up. A plain number is milliseconds.
///
/// # Errors
/// If the text is not a duration.
pub fn whole_millis(text: &str) -> Result<u64, String> {
    millis(text).map(|duration| duration.as_nanos().div_ceil(1_000_000) as u64)
}

/// Restricts one of these parsers to a range. `bounds` is that range in words, such as "at least 10ms".
pub fn within<T: PartialOrd + Clone>(
    parser: fn(&str) -> Result<T, String>,
    range: RangeInclusive<T>,
    bounds: &'static str,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        Some(parser(text)?).filter(|value| range.contains(value)).ok_or(format!("it must be {bounds}"))
    }
}

/// Whether a [`FILE_OR_STDIN`] argument means standard input.
#[must_use]
pub fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Opens a [`FILE_OR_STDIN`] argument.
///
/// # Errors
/// If the file cannot be opened.
pub fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    Ok(if is_stdin(path) { Box::new(io::stdin()) } else { Box::new(File::open(path)?) })
}

/// Gives every path argument of a command and its subcommands the same treatment of `~`, `-` and URLs.
pub(crate) fn with_paths(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        if arg.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
            return arg;
        }
        let may_be_stdin = arg.get_value_hint() == FILE_OR_STDIN;
        let may_be_url = arg.get_value_hint() == DIR_OR_URL;
        arg.value_parser(PathBufValueParser::new().try_map(move |path| {
            if is_stdin(&path) && !may_be_stdin {
                return Err(
                    "this must be a path, not standard input or output; write ./- for that name".to_owned()
                );
            }
            // It would be a relative path, and a backup that seems remote would stay on this machine.
            if is_url(&path) && !may_be_url {
                return Err(
                    "this must be a local path, not a URL; put ./ before a path that only looks like one"
                        .to_owned(),
                );
            }
            expand_home(path, std::env::var_os("HOME").as_deref())
        }))
    });
    command.mut_subcommands(with_paths)
}

/// Also true of `s3:/bucket`, which programs that normalize paths make of a URL.
fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_scheme = |name: &str| name.len() > 1 && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    text.starts_with("s3:/") || text.split_once("://").is_some_and(|(name, _)| is_scheme(name))
}

/// Expands a leading `~`, as a shell would have: unit files and quoted variables pass it on unexpanded.
fn expand_home(path: PathBuf, home: Option<&OsStr>) -> Result<PathBuf, String> {
    let mut parts = path.components();
    let Some(Component::Normal(first)) = parts.next() else { return Ok(path) };
    if !first.as_encoded_bytes().starts_with(b"~") {
        return Ok(path);
    }
    let (rest, exists) = (parts.as_path(), Path::new(first).symlink_metadata().is_ok());
    let refusal = match home.map(Path::new).filter(|home| home.is_absolute()) {
        _ if first != "~" && (exists || rest.as_os_str().is_empty()) => return Ok(path),
        _ if first != "~" => "`~user` is not expanded",
        // It may hold a store that an earlier release created by mistake, and a second one must not replace it silently.
        _ if exists => "`~` is ambiguous, because the current directory has an entry of that name",
        Some(home) => return Ok(home.join(rest)),
        None => "`~` cannot be expanded, because HOME is not set to an absolute path",
    };
    Err(format!("{refusal}: give the full path, or put ./ before a name that really begins with `~`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_binary_and_plain_numbers_keep_their_unit() {
        for text in ["67108864", "+67108864", "64M", "64m", "64MB", "64MiB", "64 MiB", "65536K", "0.0625G"] {
            assert_eq!(bytes(text), Ok(64_u64 << 20), "{text}");
        }
        assert_eq!(["64", "64M", "100B"].map(mib_as_bytes), [Ok(64 << 20), Ok(64 << 20), Ok(100)]);
        assert_eq!(["64", "1.5G"].map(whole_mib), [Ok(64), Ok(1536)]);
        for text in ["", "M", "-1", "64X", "1s", "16E", "184467440737095516159"] {
            assert!(bytes::<u64>(text).is_err(), "{text}");
        }
        assert!(whole_mib("512K").is_err() && bytes::<u32>("4G").is_err());
        assert!(bytes::<std::num::NonZeroU64>("0").unwrap_err().contains("too small"));
    }

    #[test]
    fn durations_take_units_and_plain_numbers_keep_theirs() {
        let ms = |count| Ok(Duration::from_millis(count));
        assert_eq!(["200", "200ms", "1.5s", "1m30s", "0"].map(millis), [200, 200, 1500, 90_000, 0].map(ms));
        assert_eq!(["2", "0.5", "200ms"].map(seconds), [2000, 500, 200].map(ms));
        assert_eq!(["2", "200ms", "1h"].map(whole_seconds), [2, 1, 3600].map(Ok));
        assert_eq!(["2", "1us", "1s"].map(whole_millis), [2, 1, 1000].map(Ok));
        assert_eq!([seconds, millis].map(|parse| parse(&u64::MAX.to_string())), [Ok(FOREVER), Ok(FOREVER)]);
        for text in ["", "s", "-1", "5 parsecs", "64MiB"] {
            assert!(seconds(text).unwrap_err().contains("such as 200ms"), "{text}");
        }
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let expand = |path: &str, home: Option<&str>| expand_home(path.into(), home.map(OsStr::new));
        assert_eq!(expand("~/a/b", Some("/home/me")), Ok("/home/me/a/b".into()));
        assert_eq!(expand("~//a", Some("/home/me")), Ok("/home/me/a".into()));
        assert_eq!(expand("~", Some("/home/me")), Ok("/home/me".into()));
        for literal in ["./~/a", "a/~", "/~", "~draft", "s3://bucket/~"] {
            assert_eq!(expand(literal, Some("/home/me")), Ok(literal.into()));
        }
        for (path, home) in [("~/a", None), ("~/a", Some("")), ("~other/a", Some("/home/me"))] {
            assert!(expand(path, home).unwrap_err().contains("give the full path"), "{path} {home:?}");
        }
    }
}
