//! Splits a reply that exceeds the size limit of a message, whatever it carries.
//!
//! The first byte of these messages is one that no adapter uses as its version. Numbers take eight little-endian bytes.
//!
//! | first byte | followed by | meaning |
//! | --- | --- | --- |
//! | `ACCEPT` | an adapter's request | the caller accepts a `PAGE` in place of the reply |
//! | `PAGE` | the reply's number, length and hash, and some of its bytes | a part of the reply |
//! | `NEXT` | the reply's number, and an offset | a request for the next page |

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use seawall_format::types::Digest;

use crate::engine::Stopwatch;

/// No request of a supervisor is larger, and no reply that it accepts in pages.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// A reply ends with the entry that reaches this size.
pub const ENTRY_BUDGET_BYTES: usize = MAX_MESSAGE_BYTES / 2;
/// Leaves room for the header, and for the framing of a transport that has the same limit.
const PAGE_BYTES: usize = MAX_MESSAGE_BYTES - 4096;
const MAX_REPLY_BYTES: u64 = 1 << 31;
/// No further reply is split while this much waits to be fetched.
const MAX_KEPT_BYTES: usize = 128 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

const ACCEPT: u8 = 0xF0;
const PAGE: u8 = 0xF1;
const NEXT: u8 = 0xF2;

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what}: check the transport"))
}

fn take_number(bytes: &mut &[u8]) -> io::Result<u64> {
    let (number, rest) = bytes.split_first_chunk().ok_or_else(|| malformed("a truncated page header"))?;
    *bytes = rest;
    Ok(u64::from_le_bytes(*number))
}

/// A request, without its envelope.
pub enum Envelope<'a> {
    /// It is for the adapter.
    Request { bytes: &'a [u8], accepts_pages: bool },
    /// It has asked for this page.
    Page(Vec<u8>),
}

struct Kept {
    bytes: Vec<u8>,
    hash: Digest,
    idle: Stopwatch,
}

/// The replies of which peers have not fetched all pages yet.
#[derive(Default)]
pub(super) struct Pages {
    kept: BTreeMap<u64, Kept>,
    last_number: u64,
}

impl Pages {
    pub(super) fn open<'a>(&mut self, request: &'a [u8]) -> io::Result<Envelope<'a>> {
        match request {
            _ if request.len() > MAX_MESSAGE_BYTES => Err(malformed("a request of more than 1 MiB")),
            [ACCEPT, bytes @ ..] => Ok(Envelope::Request { bytes, accepts_pages: true }),
            [NEXT, rest @ ..] => {
                let mut rest = rest;
                self.page(take_number(&mut rest)?, take_number(&mut rest)?).map(Envelope::Page)
            }
            bytes => Ok(Envelope::Request { bytes, accepts_pages: false }),
        }
    }

    /// The reply itself if it is small enough, and otherwise its first page.
    pub(super) fn split(&mut self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if bytes.len() <= PAGE_BYTES {
            return Ok(bytes);
        }
        self.expire();
        if self.kept.values().map(|kept| kept.bytes.len()).sum::<usize>() >= MAX_KEPT_BYTES {
            return Err(io::Error::other("the peer is sending too many large replies: try again later"));
        }
        self.last_number += 1;
        self.kept
            .insert(self.last_number, Kept { hash: Digest::of(&bytes), bytes, idle: Stopwatch::start() });
        self.page(self.last_number, 0)
    }

    pub(super) fn expire(&mut self) {
        self.kept.retain(|_, kept| kept.idle.elapsed() < IDLE_TIMEOUT);
    }

    fn page(&mut self, number: u64, offset: u64) -> io::Result<Vec<u8>> {
        let expired = || io::Error::other("the rest of the reply has expired: try again");
        let kept = self.kept.get_mut(&number).ok_or_else(expired)?;
        let rest = usize::try_from(offset).ok().and_then(|offset| kept.bytes.get(offset..));
        let rest = rest.ok_or_else(|| malformed("a request for a page past the end"))?;
        let len = kept.bytes.len() as u64;
        let part = &rest[..rest.len().min(PAGE_BYTES)];
        let page = [&[PAGE][..], &number.to_le_bytes(), &len.to_le_bytes(), &kept.hash.0, part].concat();
        kept.idle = Stopwatch::start();
        if part.len() == rest.len() {
            self.kept.remove(&number);
        }
        Ok(page)
    }
}

/// Collects the pages of one reply.
#[derive(Default)]
pub struct Assembly(Vec<u8>);

/// The result of [`Assembly::add`].
pub enum Assembled {
    Reply(Vec<u8>),
    /// Send this request, and add its response.
    Next(Vec<u8>),
}

impl Assembly {
    /// Marks a request as one whose reply may come in pages. Release 8781872 would refuse it.
    #[must_use]
    pub fn accept(request: &[u8]) -> Vec<u8> {
        [&[ACCEPT], request].concat()
    }

    pub fn add(&mut self, response: Vec<u8>) -> io::Result<Assembled> {
        let Some(mut page) = response.strip_prefix(&[PAGE]) else {
            return if self.0.is_empty() {
                Ok(Assembled::Reply(response))
            } else {
                Err(malformed("a missing page"))
            };
        };
        let number = take_number(&mut page)?;
        let len = take_number(&mut page)?;
        let (hash, part) = page.split_first_chunk().ok_or_else(|| malformed("a truncated page header"))?;
        let received = (self.0.len() + part.len()) as u64;
        if len > MAX_REPLY_BYTES || received > len || (received < len && part.len() < PAGE_BYTES / 2) {
            return Err(malformed("a page of the wrong size"));
        }
        self.0.extend_from_slice(part);
        if received < len {
            Ok(Assembled::Next([&[NEXT][..], &number.to_le_bytes(), &received.to_le_bytes()].concat()))
        } else if Digest::of(&self.0) == Digest(*hash) {
            Ok(Assembled::Reply(std::mem::take(&mut self.0)))
        } else {
            Err(malformed("pages of different replies"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(reply: &[u8], tamper: impl Fn(&mut Vec<u8>)) -> io::Result<Vec<u8>> {
        let mut pages = Pages::default();
        let mut assembly = Assembly::default();
        let mut response = pages.split(reply.into())?;
        loop {
            assert!(response.len() <= MAX_MESSAGE_BYTES);
            tamper(&mut response);
            let request = match assembly.add(response)? {
                Assembled::Reply(whole) => return Ok(whole).inspect(|_| assert!(pages.kept.is_empty())),
                Assembled::Next(request) => request,
            };
            let Envelope::Page(page) = pages.open(&request)? else { panic!("not a request for a page") };
            response = page;
        }
    }

    #[test]
    fn a_reply_of_any_size_arrives_whole_or_is_refused() {
        for len in [1, PAGE_BYTES, PAGE_BYTES + 1, 2 * PAGE_BYTES] {
            let reply: Vec<_> = (0..251).cycle().take(len).collect();
            assert!(transfer(&reply, |_| ()).unwrap() == reply, "{len}");
            if len > PAGE_BYTES {
                transfer(&reply, |page| *page.last_mut().unwrap() ^= 1).unwrap_err();
                transfer(&reply, |page| page.truncate(49)).unwrap_err();
                transfer(&reply, |page| page[9..17].fill(0xff)).unwrap_err();
            }
        }
    }
}
