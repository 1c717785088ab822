//! Tests every code point and every byte with each kind of escaping.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::Command;

use super::*;

/// Characters that a terminal may interpret: the Unicode 14 categories Cc, Cf, Zl and Zp, which include the
/// bidirectional overrides.
const OBEYED: &[(u32, u32)] = &[
    (0x0, 0x1f),
    (0x7f, 0x9f),
    (0xad, 0xad),
    (0x600, 0x605),
    (0x61c, 0x61c),
    (0x6dd, 0x6dd),
    (0x70f, 0x70f),
    (0x890, 0x891),
    (0x8e2, 0x8e2),
    (0x180e, 0x180e),
    (0x200b, 0x200f),
    (0x2028, 0x202e),
    (0x2060, 0x2064),
    (0x2066, 0x206f),
    (0xfeff, 0xfeff),
    (0xfff9, 0xfffb),
    (0x110bd, 0x110bd),
    (0x110cd, 0x110cd),
    (0x13430, 0x13438),
    (0x1bca0, 0x1bca3),
    (0x1d173, 0x1d17a),
    (0xe0001, 0xe0001),
    (0xe0020, 0xe007f),
];

fn is_obeyed(c: char) -> bool {
    OBEYED.iter().any(|(first, last)| (*first..=*last).contains(&u32::from(c)))
}

/// Implements the `Char` production of XML 1.0.
fn is_char_of_xml(c: char) -> bool {
    matches!(u32::from(c), 0x9 | 0xa | 0xd | 0x20..=0xd7ff | 0xe000..=0xfffd | 0x1_0000..=0x10_ffff)
}

fn all() -> impl Iterator<Item = char> {
    (0..=0x10_ffff).filter_map(char::from_u32)
}

/// Reverses [`word`].
fn unworded(shown: &str) -> String {
    let (mut out, mut rest) = (String::new(), shown);
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let mark = rest.as_bytes()[at + 1];
        let body = &rest[at + 2..];
        let number = |hex: &str| char::from_u32(u32::from_str_radix(hex, 16).unwrap()).unwrap();
        let (c, len) = match mark {
            b'n' => ('\n', 0),
            b'r' => ('\r', 0),
            b't' => ('\t', 0),
            b'\\' => ('\\', 0),
            b'x' if number(&body[..2]).is_ascii() => (number(&body[..2]), 2),
            b'x' => (
                names::text(&OsString::from_vec(vec![u8::try_from(number(&body[..2])).unwrap()])).remove(0),
                2,
            ),
            b'u' => (number(&body[1..body.find('}').unwrap()]), body.find('}').unwrap() + 1),
            mark => panic!("{} in {shown}", char::from(mark)),
        };
        out.push(c);
        rest = &body[len..];
    }
    out + rest
}

#[test]
fn control_characters_are_escaped() {
    for c in all() {
        let text = format!("a{c}b");
        let shown = word(&text);
        assert!(!shown.chars().any(is_obeyed), "U+{:04X} in a word", u32::from(c));
        assert_eq!(unworded(&shown), text, "U+{:04X} does not round-trip", u32::from(c));
        let shown = lines(&text);
        assert!(!shown.chars().any(|c| is_obeyed(c) && c != '\n'), "U+{:04X} in lines", u32::from(c));
        assert_eq!(lines(&word(&text)), word(&text), "U+{:04X} is escaped twice", u32::from(c));
    }
    assert_eq!(word("\u{e9}\u{4e16} e\u{301} it's \"so\""), "\u{e9}\u{4e16} e\u{301} it's \"so\"");
    assert_eq!(word("a\x1b[31m\n\0\u{202e}\\"), "a\\x1b[31m\\n\\x00\\u{202e}\\\\");
}

#[test]
fn every_byte_of_a_name_is_shown() {
    for byte in 0..=255 {
        let name = OsString::from_vec(vec![b'a', byte, b'b']);
        let shown = word(&names::text(&name)).into_owned();
        assert!(!shown.chars().any(is_obeyed), "{byte:#x}");
        assert_eq!(names::name(&unworded(&shown)), name);
    }
    assert_eq!(word(&names::text(&OsString::from_vec(b"a\xff\xc3.db".to_vec()))), "a\\xff\\xc3.db");
}

#[test]
fn escaped_text_is_valid_in_xml() {
    let text: String = all().collect();
    let is_unsafe = |c: &char| !is_char_of_xml(*c) || (is_obeyed(*c) && *c != '\n');
    assert_eq!(word(&text).chars().chain(lines(&text).chars()).find(is_unsafe), None);
    assert!(unworded(&word(&text)) == text);
}

#[test]
fn json_round_trips() {
    for chunk in all().collect::<Vec<_>>().chunks(0x1000) {
        let text: String = chunk.iter().collect();
        for json in [json(&[&text]).unwrap(), json_lines(&[&text]).unwrap()] {
            assert!(!json.chars().any(|c| is_obeyed(c) && c != '\n'), "from U+{:04X}", u32::from(chunk[0]));
            let [back] = serde_json::from_str::<[String; 1]>(&json).unwrap();
            assert_eq!(back, text);
        }
        assert!(!json(&[&text]).unwrap().contains('\n'));
    }
}

/// Returns the words into which bash splits a line, each terminated by a NUL byte.
fn read_by_shell(line: &str) -> Vec<u8> {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(script.path(), format!("printf '%s\\0' {line}\n")).unwrap();
    let done = Command::new("bash").arg(script.path()).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    done.stdout
}

#[test]
fn shell_quoting_round_trips() {
    if !std::path::Path::new("/bin/bash").exists() {
        return println!("SKIPPED 1 test: there is no bash");
    }
    let code_points: Vec<char> = all().skip(1).collect();
    let texts = code_points.chunks(0x1000).map(|chunk| chunk.iter().collect::<String>().into_bytes());
    let bytes = (1..=255).map(|byte| vec![b'a', byte, b'b']);
    let plain = [&b""[..], b"it's", b"a b", b"$HOME", b"~", b"-x=1", b"a'\\\n"].map(<[u8]>::to_vec);
    let words: Vec<OsString> = texts.chain(bytes).chain(plain).map(OsString::from_vec).collect();
    for some in words.chunks(16) {
        let line = shell(some);
        assert!(!line.chars().any(is_obeyed), "{line}");
        let wanted: Vec<u8> = some.iter().flat_map(|word| [word.as_bytes(), b"\0"].concat()).collect();
        assert_eq!(read_by_shell(&line), wanted);
    }
    assert_eq!(shell(["ls", "a b", "it's", "x\ny"]), "ls 'a b' 'it'\\''s' $'x\\012y'");
}
