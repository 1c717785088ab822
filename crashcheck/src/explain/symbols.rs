//! Resolves call sites to functions and lines for reports.
//!
//! Debug information, symbols or Go's function table are used if the file is still the recorded one; otherwise a frame
//! is shown as file and address. A stack is represented by its innermost frame outside system and standard libraries.
//! Script frames were already resolved during recording.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;

use addr2line::Loader;
use object::Object;
use object::read::ReadCache;

use crate::record::stacks::go;
use crate::trace::recording::{Frame, Module, Recording};

/// File name prefixes of system libraries.
const SYSTEM_FILES: [&str; 6] = ["libc.so", "libc-", "ld-linux", "ld-musl", "libpthread", "libuv.so"];
/// Source path fragments of standard libraries and system call wrappers.
const LANGUAGE_SOURCES: [&str; 4] = ["/rustc/", "/rustlib/src/", "/rustix-", "/library/std/src/"];
/// Function name prefixes of standard libraries.
const LANGUAGE: [&str; 13] = [
    "std::",
    "core::",
    "alloc::",
    "<std::",
    "<core::",
    "<alloc::",
    "<&",
    "__libc_",
    "syscall.",
    "internal/",
    "os.",
    "runtime.",
    "rustix::",
];

/// The names of a recording's call sites.
pub struct Symbols<'r> {
    recording: &'r Recording,
    /// Opened when they are first asked for.
    files: Vec<OnceCell<Option<Loader>>>,
    go_tables: Vec<OnceCell<Option<go::Table>>>,
    known: RefCell<HashMap<Frame, Vec<ResolvedFunction>>>,
}

/// A resolved function, possibly inlined.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResolvedFunction {
    text: String,
    is_own: bool,
}

impl From<go::Call> for ResolvedFunction {
    fn from(go::Call { function, file, line, is_language }: go::Call) -> Self {
        let file = file.rsplit('/').next().unwrap_or_default();
        Self { text: format!("{function} ({file}:{line})"), is_own: !is_language }
    }
}

impl std::fmt::Debug for Symbols<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Symbols").field("files", &self.files.len()).finish_non_exhaustive()
    }
}

impl<'r> Symbols<'r> {
    /// The names of a recording's sites.
    #[must_use]
    pub fn new(recording: &'r Recording) -> Self {
        let files = recording.modules.iter().map(|_| OnceCell::new()).collect();
        let go_tables = recording.modules.iter().map(|_| OnceCell::new()).collect();
        Self { recording, files, go_tables, known: RefCell::default() }
    }

    /// The frame that best represents a step's call site, if that is known.
    #[must_use]
    pub fn place(&self, step: usize) -> Option<String> {
        let places = self.places(step);
        places.iter().find(|place| place.is_own).or(places.first()).map(|place| place.text.clone())
    }

    /// The stack of a step's call, the innermost first.
    #[must_use]
    pub fn stack(&self, step: usize) -> Vec<String> {
        self.places(step).into_iter().map(|place| place.text).collect()
    }

    fn places(&self, step: usize) -> Vec<ResolvedFunction> {
        let mut known = self.known.borrow_mut();
        let frames = self.recording.frames(step).iter();
        frames.flat_map(|frame| known.entry(*frame).or_insert_with(|| self.resolve(*frame)).clone()).collect()
    }

    /// The functions at a frame, innermost inlined one first.
    fn resolve(&self, frame: Frame) -> Vec<ResolvedFunction> {
        let Some(module) = self.recording.modules.get(frame.module as usize) else {
            return vec![ResolvedFunction { text: format!("{:#x}", frame.at), is_own: false }];
        };
        let file = Path::new(&module.path).file_name().unwrap_or_default().to_string_lossy();
        if let Some(function) = &module.function {
            let line = if frame.at == 0 { String::new() } else { format!(":{}", frame.at) };
            let path = &module.path;
            let is_installed =
                ["/lib/python3", "/lib64/python3", "<frozen "].iter().any(|own| path.contains(own));
            let is_own = !is_installed || path.contains("-packages/");
            return vec![ResolvedFunction { text: format!("{function} ({file}{line})"), is_own }];
        }
        let read =
            || go::Table::read(&is_same(module).then(|| File::open(&module.path))?.ok()?, go::MOST_BYTES);
        let go = self.go_tables[frame.module as usize].get_or_init(read).as_ref();
        if let Some(calls) = go.and_then(|table| table.calls(frame.at)) {
            return calls.into_iter().map(ResolvedFunction::from).collect();
        }
        let is_system = SYSTEM_FILES.iter().any(|system| file.starts_with(system));
        let place = |function: Option<String>, source: &str, line: Option<String>| {
            let is_language = function.iter().any(|name| LANGUAGE.iter().any(|own| name.starts_with(own)))
                || LANGUAGE_SOURCES.iter().any(|own| source.contains(own));
            // For C code in a Go program, the Go caller is more useful than cgo's glue or a bare address.
            let is_glue = go.is_some()
                && (line.is_none() || function.as_ref().is_some_and(|name| name.starts_with("_cgo_")));
            let at = line.unwrap_or_else(|| format!("{file}+{:#x}", frame.at));
            let text = function.map_or_else(|| at.clone(), |name| format!("{name} ({at})"));
            ResolvedFunction { text, is_own: !is_system && !is_language && !is_glue }
        };
        let load = || is_same(module).then(|| Loader::new(&module.path).ok()).flatten();
        let Some(loader) = self.files[frame.module as usize].get_or_init(load) else {
            return vec![place(None, "", None)];
        };
        let symbol = || loader.find_symbol(frame.at).map(demangled);
        let mut places = Vec::new();
        let mut frames = loader.find_frames(frame.at).ok();
        while let Some(frame) = frames.as_mut().and_then(|frames| frames.next().ok().flatten()) {
            let location = frame.location.as_ref();
            let source = location.and_then(|location| location.file).unwrap_or_default();
            let line = Path::new(source).file_name().map(|file| {
                let line = location.and_then(|location| location.line);
                format!("{}{}", file.to_string_lossy(), line.map_or(String::new(), |line| format!(":{line}")))
            });
            let name = frame.function.and_then(|name| name.demangle().ok().map(|name| short(&name)));
            // With neither, fall back to the symbol table.
            if name.is_some() || line.is_some() {
                places.push(place(name.or_else(symbol), source, line));
            }
        }
        if places.is_empty() {
            places.push(place(symbol(), "", None));
        }
        places
    }
}

/// A symbol's name as it is in the source.
fn demangled(symbol: &str) -> String {
    short(&addr2line::demangle_auto(symbol.into(), None))
}

/// Strips the compiler's hash and the symbol version from a name.
fn short(name: &str) -> String {
    let name = name.split_once("@@").map_or(name, |(name, _)| name);
    let hash = name
        .rsplit_once("::h")
        .filter(|(_, hash)| hash.len() == 16 && hash.bytes().all(|b| b.is_ascii_hexdigit()));
    hash.map_or(name, |(name, _)| name).to_owned()
}

/// Whether a file is still the one that was recorded.
fn is_same(module: &Module) -> bool {
    let is_as_long = fs::metadata(&module.path).is_ok_and(|meta| meta.is_file() && meta.len() == module.len);
    is_as_long && (module.id.is_empty() || build_id(&module.path).is_some_and(|id| id == module.id))
}

fn build_id(path: &str) -> Option<Vec<u8>> {
    let cache = ReadCache::new(File::open(path).ok()?);
    let elf = object::File::parse(&cache).ok()?;
    elf.build_id().ok().flatten().map(<[u8]>::to_vec)
}
