//! Captures the call site of a system call: the stack of the thread that is blocked in it.
//!
//! `/proc/TID/syscall` gives the stack pointer and program counter. On x86-64 the stack is unwound with call frame
//! information, Go's function table, or frame pointers where both are missing; elsewhere only the innermost frame is
//! kept. Frames are relative to their module, so sites are stable across runs, and script frames come first. This is
//! best effort: a failure gives a shorter stack or none, never an error.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::trace::recording::{Frame, Module};

pub(crate) mod go;
mod interpreter;
mod modules;
mod process;
mod python;
mod script;
mod v8;
pub mod walker;

use modules::Modules;
pub(super) use process::Mapping;
use process::Process;
use script::Memory;

/// How much of a stack is read.
const STACK: usize = 16 << 10;
/// The most frames of a site.
const MOST_FRAMES: usize = 48;
/// The size of the thread cache.
const MOST_THREADS: usize = 256;
/// How often a thread's mappings are reread because of an unknown return address.
const MOST_STRAYS: usize = 64;
/// The initial number of polls for a thread that is still running, and the pause between them.
const TRIES: u32 = 2048;
const PAUSE: Duration = Duration::from_micros(50);

/// The distinct call sites seen so far.
#[derive(Debug)]
pub struct Sites {
    met: HashMap<Vec<Frame>, u32>,
    modules: Modules,
    threads: HashMap<u32, ThreadCache>,
    stack: Vec<u8>,
    tries: u32,
}

/// What is cached about a thread.
#[derive(Debug)]
struct ThreadCache {
    /// Its `/proc/TID/syscall`. The descriptor stays with this thread even if the ID is reused.
    syscall: File,
    /// Its `/proc/TID/mem`, which goes stale on exec.
    memory: File,
    process: Process,
    last: Option<CachedUnwind>,
    /// The return addresses for which its mappings were read again.
    strays: Vec<u64>,
}

/// A cached unwind. The same registers and return addresses give the same site.
#[derive(Debug)]
struct CachedUnwind {
    registers: Registers,
    /// How much of the stack it needed.
    len: usize,
    /// The stack offset and value of each return address.
    returns: Vec<(usize, u64)>,
    site: u32,
}

impl ThreadCache {
    /// Rereads its mappings.
    fn map(&mut self, tid: u32, modules: &mut Modules) {
        let maps = fs::read_to_string(format!("/proc/{tid}/maps")).unwrap_or_default();
        self.process = Process::new(tid, &maps, &self.memory, modules);
    }

    /// Reads its memory, as far as it goes.
    fn read(&self, from: u64, into: &mut [u8]) -> usize {
        self.memory.read_at(into, from).unwrap_or(0)
    }
}

impl CachedUnwind {
    fn is_again(&self, registers: Registers, stack: &[u8]) -> bool {
        let holds = |(at, address): &(usize, u64)| stack.get(*at..at + 8) == Some(&address.to_ne_bytes());
        self.registers == registers && self.returns.iter().all(holds)
    }
}

/// The registers that a walk begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registers {
    /// The program counter.
    pub pc: u64,
    /// The stack pointer.
    pub sp: u64,
}

impl Sites {
    /// Creates the table, in which site 0 means unknown. `recorded` pairs each recorded directory with a descriptor
    /// that bypasses the mount over it.
    #[must_use]
    pub fn new(recorded: Vec<(PathBuf, File)>) -> Self {
        Self {
            met: HashMap::from([(Vec::new(), 0)]),
            modules: Modules::new(recorded),
            threads: HashMap::new(),
            stack: vec![0; STACK],
            tries: TRIES,
        }
    }

    /// The site of the call that a thread is blocked in, or 0. May block on the recorder.
    fn of(&mut self, tid: u32) -> u32 {
        if !cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) {
            return 0;
        }
        self.registers(tid).map_or(0, |registers| self.walk(tid, registers))
    }

    /// All sites, in the order of their numbers, and the files that they are in.
    #[must_use]
    pub fn list(&self) -> (Vec<Vec<Frame>>, Vec<Module>) {
        let mut sites = vec![Vec::new(); self.met.len()];
        self.met.iter().for_each(|(site, number)| sites[*number as usize].clone_from(site));
        (sites, self.modules.list())
    }

    fn registers(&mut self, tid: u32) -> Option<Registers> {
        if self.threads.len() > MOST_THREADS {
            self.threads.clear();
        }
        let known = self.threads.get(&tid).and_then(|thread| registers(&thread.syscall, &mut self.tries));
        known.or_else(|| {
            let syscall = File::open(format!("/proc/{tid}/syscall")).ok()?;
            let registers = registers(&syscall, &mut self.tries)?;
            let memory = File::open(format!("/proc/{tid}/mem")).ok()?;
            self.threads.insert(
                tid,
                ThreadCache { syscall, memory, process: Process::default(), last: None, strays: Vec::new() },
            );
            Some(registers)
        })
    }

    fn walk(&mut self, tid: u32, registers: Registers) -> u32 {
        let Some(thread) = self.threads.get_mut(&tid) else { return 0 };
        if let Some(last) = thread.last.as_ref().filter(|last| last.registers == registers) {
            let read = thread.read(registers.sp, &mut self.stack[..last.len]);
            if last.is_again(registers, &self.stack[..read]) {
                return last.site;
            }
        }
        let mut read = thread.read(registers.sp, &mut self.stack);
        if read == 0 || !thread.process.knows(registers.pc) {
            // The thread is new, has executed another program, or has loaded a library.
            let Ok(memory) = File::open(format!("/proc/{tid}/mem")) else { return 0 };
            thread.memory = memory;
            thread.map(tid, &mut self.modules);
            read = thread.read(registers.sp, &mut self.stack);
        }
        let mut walked = thread.process.walk(registers, &self.stack[..read], &thread.memory);
        // A caller may have been loaded or compiled since.
        if let Some(stray) = walked.stray.filter(|stray| !thread.strays.contains(stray))
            && thread.strays.len() < MOST_STRAYS
        {
            thread.strays.push(stray);
            thread.map(tid, &mut self.modules);
            walked = thread.process.walk(registers, &self.stack[..read], &thread.memory);
        }
        if let Some(interpreter) = &mut thread.process.interpreter {
            let calls = interpreter.calls(&walked.generated, &Memory::new(&thread.memory));
            walked.frames.splice(..0, calls.into_iter().filter_map(|call| self.modules.frame(call)));
            // The same return addresses do not mean the same line.
            walked.returns.clear();
        }
        let next = u32::try_from(self.met.len()).expect("fewer sites than 2^32");
        let site = *self.met.entry(walked.frames).or_insert(next);
        let place = |(at, address): (u64, u64)| {
            let at = usize::try_from(at.checked_sub(registers.sp)?).ok()?;
            (self.stack[..read].get(at..at.checked_add(8)?)? == address.to_ne_bytes())
                .then_some((at, address))
        };
        // Cache the unwind only if every return address can be verified on the stack next time.
        let returns: Option<Vec<(usize, u64)>> = walked.returns.into_iter().map(place).collect();
        thread.last = returns.filter(|returns| !returns.is_empty()).map(|returns| {
            let len = returns.iter().map(|(at, _)| at + 8).max().unwrap_or(0);
            CachedUnwind { registers, len, returns, site }
        });
        site
    }
}

/// Parses `/proc/TID/syscall`: the call, six arguments, the stack pointer and the program counter.
fn registers(syscall: &File, tries: &mut u32) -> Option<Registers> {
    let mut text = [0; 256];
    let mut read = syscall.read_at(&mut text, 0).ok()?;
    // The recorder may preempt the thread that woke it before that thread sleeps. A thread whose call is asynchronous
    // may never sleep, so each timeout halves the next wait.
    let mut left = *tries;
    while text.starts_with(b"running") {
        if left == 0 {
            *tries /= 2;
            return None;
        }
        std::thread::sleep(PAUSE);
        (read, left) = (syscall.read_at(&mut text, 0).ok()?, left - 1);
    }
    let text = std::str::from_utf8(&text[..read]).ok()?;
    let mut words = text.trim_end().rsplit(' ').map(|word| {
        let digits = word.strip_prefix("0x")?;
        u64::from_str_radix(digits, 16).ok()
    });
    let (pc, sp) = (words.next()??, words.next()??);
    Some(Registers { pc, sp })
}
