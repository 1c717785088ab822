//! Escapes untrusted text, such as file names and checker messages, for terminals, XML, JSON and shells.
//!
//! Control, format, private-use and unassigned characters and unusual spaces are never printed literally, because a
//! terminal could interpret them and XML could reject them. [`word`] maps different texts to different outputs, and
//! never emits a newline. Invalid UTF-8 in a file name is shown as escaped bytes (see [`names`]).

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::Serialize;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use crate::names;

/// Escapes untrusted text for use within a line, including its newlines and backslashes.
#[must_use]
pub fn word(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_plain(c) && c != '\\', put_odd)
}

/// Escapes a path like [`word`].
#[must_use]
pub fn path(path: &Path) -> String {
    word(&names::text(path.as_os_str())).into_owned()
}

/// Escapes whole lines of output, preserving newlines and backslashes. This is a safety net for text that should
/// already have gone through [`word`].
#[must_use]
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_plain(c) || c == '\n', put_odd)
}

/// Serialises a value as one line of JSON.
///
/// # Errors
/// If the value cannot be represented in JSON.
pub fn json(value: &impl Serialize) -> serde_json::Result<String> {
    serde_json::to_string(value).map(in_strings)
}

/// Serialises a value as indented JSON.
///
/// # Errors
/// If the value cannot be represented in JSON.
pub fn json_lines(value: &impl Serialize) -> serde_json::Result<String> {
    serde_json::to_string_pretty(value).map(in_strings)
}

/// Replaces non-printable characters in JSON, which occur only inside strings, with `\u` escapes.
fn in_strings(text: String) -> String {
    let put = |out: &mut String, c: char| {
        c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| hex(out, "\\u", u32::from(*unit), 4));
    };
    escaped(&text, |c| is_plain(c) || c == '\n', put).into_owned()
}

/// Quotes a command so that it is safe to print and to paste into a shell.
#[must_use]
pub fn shell<W: AsRef<OsStr>>(words: impl IntoIterator<Item = W>) -> String {
    let words = words.into_iter().map(|word| shell_word(word.as_ref()));
    words.collect::<Vec<_>>().join(" ")
}

/// Like [`shell`], for words encoded with [`names::text`].
#[must_use]
pub fn shell_of_names(words: &[String]) -> String {
    shell(words.iter().map(|word| names::name(word)))
}

fn shell_word(word: &OsStr) -> String {
    let bytes = word.as_bytes();
    let needs_none = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-./:,+@%".contains(byte);
    if !bytes.is_empty() && bytes.iter().all(needs_none) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    if let Some(text) = word.to_str().filter(|text| text.chars().all(is_plain)) {
        return format!("'{}'", text.replace('\'', "'\\''"));
    }
    let mut out = "$'".to_owned();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\'' | '\\' => out.extend(['\\', c]),
                c if is_plain(c) => out.push(c),
                c => c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| octal(&mut out, byte)),
            }
        }
        chunk.invalid().iter().for_each(|byte| octal(&mut out, *byte));
    }
    out + "'"
}

/// Returns whether a character is safe to print.
fn is_plain(c: char) -> bool {
    if c.is_ascii() {
        return c == ' ' || c.is_ascii_graphic();
    }
    !matches!(c.general_category_group(), GeneralCategoryGroup::Other | GeneralCategoryGroup::Separator)
}

/// Copies the characters that `may` accepts, and calls `put` to escape the others.
fn escaped(text: &str, may: impl Fn(char) -> bool, put: impl Fn(&mut String, char)) -> Cow<'_, str> {
    if text.chars().all(&may) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    text.chars().for_each(|c| if may(c) { out.push(c) } else { put(&mut out, c) });
    Cow::Owned(out)
}

/// Appends a character's escape sequence.
fn put_odd(out: &mut String, c: char) {
    match c {
        '\\' => out.push_str("\\\\"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        c if c.is_ascii() => hex(out, "\\x", u32::from(c), 2),
        c => match names::odd_byte(c) {
            Some(byte) => hex(out, "\\x", u32::from(byte), 2),
            None => {
                let _ = write!(out, "\\u{{{:x}}}", u32::from(c));
            }
        },
    }
}

fn hex(out: &mut String, mark: &str, number: u32, digits: usize) {
    let _ = write!(out, "{mark}{number:0digits$x}");
}

fn octal(out: &mut String, byte: u8) {
    let _ = write!(out, "\\{byte:03o}");
}

#[cfg(test)]
mod tests;
