//! Recognizes the random parts of file names by their spelling.
//!
//! A *token* is a run of letters and digits. Its *oddity* counts the features that words, abbreviations and counters
//! rarely have: unusual pairs of letters, and stray letters between changes of case or between digits. No spelling rule
//! can be exact, so a baseline also accepts a `*` in place of any text that is odd at all.

/// The shortest random part that `mkstemp` and similar functions make.
pub(super) const RANDOM: usize = 6;

/// For each letter, the letters that commonly follow it in English words and in identifiers.
const FOLLOWERS: [&str; 26] = [
    "abcdfgiklmnprstuvwxy",
    "aceilmorstuy",
    "acefhikloprstuy",
    "abdegijlmorsuvy",
    "abcdefghijlmnopqrstuvwxy",
    "aefgilorstuy",
    "aeghilnorsu",
    "aeimorstu",
    "abcdefgklmnoprstvxz",
    "aeosu",
    "aeilnsv",
    "abdefilopstuvy",
    "abdeiklmopsu",
    "acdefghiklmnoprstuvwy",
    "abcdefgiklmnoprstuvw",
    "acdegiloprstuy",
    "lu",
    "acdefgiklmnoprstuvwy",
    "acdefghiklmopqrstuwy",
    "acdefhilmoprstuwxy",
    "abcdefgilmnoprstz",
    "aeio",
    "aehilnors",
    "aceilpt",
    "ceimnopst",
    "eiz",
];
/// Words that are not odd although they are short.
const SHORT_WORDS: [&str; 16] =
    ["by", "db", "fs", "id", "in", "io", "is", "kv", "my", "no", "of", "on", "to", "tx", "up", "v"];

/// Splits a token into numbers and words, where a capital may start a word.
fn pieces(token: &str) -> Vec<&[u8]> {
    let (mut rest, mut pieces) = (token.as_bytes(), Vec::new());
    while let Some(first) = rest.first() {
        let run = |from: usize, is: fn(&u8) -> bool| from + rest[from..].iter().take_while(|b| is(b)).count();
        let len = match run(0, u8::is_ascii_uppercase) {
            0 if first.is_ascii_digit() => run(0, u8::is_ascii_digit),
            0 | 1 => run(1, u8::is_ascii_lowercase),
            capitals => capitals - usize::from(rest.get(capitals).is_some_and(u8::is_ascii_lowercase)),
        };
        let (piece, after) = rest.split_at(len);
        pieces.push(piece);
        rest = after;
    }
    pieces
}

fn piece_oddity(piece: &[u8]) -> usize {
    let word = piece.to_ascii_lowercase();
    let is_rare = |pair: &&[u8]| !FOLLOWERS[usize::from(pair[0] - b'a')].as_bytes().contains(&pair[1]);
    match word.len() {
        _ if word[0].is_ascii_digit() => 0,
        1 | 2 => usize::from(SHORT_WORDS.iter().all(|short| short.as_bytes() != word)),
        _ => word.windows(2).filter(is_rare).count(),
    }
}

fn tokens(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

fn oddity(text: &str) -> usize {
    tokens(text).flat_map(pieces).map(piece_oddity).sum()
}

fn is_random(token: &str) -> bool {
    if token.len() < RANDOM {
        return false;
    }
    let pieces = pieces(token);
    let words = pieces.iter().filter(|piece| !piece[0].is_ascii_digit()).count();
    let is_hex = token.bytes().all(|b| b.is_ascii_hexdigit()) && !token.starts_with("00");
    match pieces[..] {
        // A counter, such as `q00012`.
        [_, number] if number.len() >= 3 && number[0].is_ascii_digit() => false,
        // A timestamp, such as `20240131T120000Z`.
        [_, b"T", _] | [_, b"T", _, b"Z"] if words * 2 <= pieces.len() => false,
        [_, _, ..] if is_hex => true,
        // A word with a short label, such as `nodeB1`.
        [word, ..] if word.len() >= 4 && token.len() - word.len() < RANDOM && piece_oddity(word) == 0 => {
            false
        }
        _ if words > 1 => oddity(token) >= if token.len() < 8 { 1 } else { 2 },
        _ => oddity(token) >= token.len().div_ceil(6).max(2),
    }
}

/// The length of a random identifier that includes separators at the start of `text`, if there is one.
fn identifier(text: &str) -> Option<usize> {
    let is_uuid = |id: &str| {
        id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && tokens(id).all(|token| token.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    let is_word = |token: &str| token.len() >= 4 && oddity(token) == 0;
    let has_both_cases = |id: &str| id != id.to_ascii_lowercase() && id != id.to_ascii_uppercase();
    let is_lower = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    match text.len() {
        36.. if is_uuid(&text[..36]) => Some(36),
        // Nano IDs, and UUIDs in base64url.
        21 | 22 if has_both_cases(text) && tokens(text).any(is_random) && !tokens(text).any(is_word) => {
            Some(text.len())
        }
        // Python's `tempfile`.
        8 if text.contains('_') && text.bytes().all(is_lower) && oddity(text) >= 2 => Some(8),
        _ => None,
    }
}

/// Replaces what looks random with `*`, in a run of ASCII letters, digits, `-` and `_`.
pub(super) fn masked(mut part: &str) -> String {
    let mut masked = String::new();
    while !part.is_empty() {
        let token = tokens(part).next().unwrap_or_default();
        let random = identifier(part).or_else(|| is_random(token).then_some(token.len()));
        masked.push_str(if random.is_some() { "*" } else { token });
        let rest = &part[random.unwrap_or(token.len())..];
        let (separator, rest) = rest.split_at(rest.len().min(1));
        masked.push_str(separator);
        part = rest;
    }
    masked
}

/// Whether two names of causes differ only where one has a `*` and the other has text that may be random.
pub(super) fn may_be_same(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.split([' ', '/']).collect::<Vec<_>>());
    let is_same = |(one, other): (&&str, &&str)| one == other || covers(one, other) || covers(other, one);
    one.len() == other.len() && one.iter().zip(&other).all(is_same)
}

/// Whether `name` is `pattern` with possibly random text between its first and last `*`.
fn covers(pattern: &str, name: &str) -> bool {
    let (Some((before, _)), Some((_, after))) = (pattern.split_once('*'), pattern.rsplit_once('*')) else {
        return false;
    };
    let between = &pattern[before.len()..pattern.len() - after.len()];
    let Some(text) = name.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)) else {
        return false;
    };
    // A `#` stands for a number of any length.
    let may_be_random = text.contains(['#', '*']) || (text.len() >= RANDOM && oddity(text) > 0);
    may_be_random && between.split('*').all(|fixed| text.contains(fixed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explain::classes::normalised;
    use crate::explore::search::picks::Rng;

    #[test]
    fn stable_names_are_kept() {
        let names = "accounts balances MANIFEST-000005 CURRENT UserData UserDB myData tableA nodeB1 shard1a s3bucket sha256 \
            rocksdb sqlite3 pg_stat_tmp pg_multixact PG_VERSION xlogtemp appendonlydir q00000 db0001 00000a ibdata1 \
            WiredTigerHS v2backup db_unqlite_journal rocksdict-config 20261227T120000Z data_a_1 log-a log-b";
        for name in names.split(' ') {
            assert_eq!(masked(name), name);
        }
    }

    #[test]
    fn random_parts_are_masked_wherever_they_are() {
        for (name, expected) in [
            ("run-f81d4fae-7dec-11d0-a765-00a0c91e6bf6-new", "run-*-new"),
            ("job-x7Kq2Z", "job-*"),
            ("qWhzKp_index", "*_index"),
            ("seg_01ARZ3NDEKTSV4RRFFQ69G5FAV", "seg_*"),
            ("blob-V1StGXR8_Z5jdHi6B-myT", "blob-*"),
            ("part-q_x9zk2w", "part-*"),
            ("build-a3f9c1e", "build-*"),
        ] {
            assert_eq!(masked(name), expected);
        }
    }

    #[test]
    fn nearly_all_pairs_of_generated_names_match() {
        const LETTERS: &[u8] = b"_0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let mut draw = Rng(1);
        for (alphabet, len, least) in
            [(1..63, 6, 970), (1..63, 10, 990), (0..37, 8, 900), (1..17, 8, 990), (1..37, 16, 990)]
        {
            let mut name = || {
                let random =
                    (0..len).map(|_| char::from(LETTERS[alphabet.start + draw.below(alphabet.len())]));
                normalised(&format!(
                    "fsync of {}/data",
                    masked(&format!("job-{}", random.collect::<String>()))
                ))
            };
            let matches = (0..1000).filter(|_| may_be_same(&name(), &name())).count();
            assert!(matches >= least, "{matches} of 1000 for {len} of {alphabet:?}");
        }
    }

    #[test]
    fn a_wildcard_does_not_match_a_word_or_another_directory() {
        assert!(may_be_same("fsync of job.*/data", "fsync of job.qwhzkp/data"));
        for other in ["job.accounts/data", "job.qwhzkp/index", "job.qwhzkp/sub/data", "log.qwhzkp/data"] {
            assert!(!may_be_same("fsync of job.*/data", &format!("fsync of {other}")), "{other}");
        }
    }
}
