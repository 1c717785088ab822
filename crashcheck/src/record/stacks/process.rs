//! Unwinds a native stack with framehop, and Go frames with the program's function table.
//!
//! `/proc` does not report the frame pointer of a blocked thread. Most functions do not need it, or have a callee that
//! saved it. For the rest it is guessed: a stack slot followed by a return address, preferably from a call to that
//! function. The function's own locals are skipped, because they may hold stale frames.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use framehop::FrameAddress;
use framehop::x86_64::{CacheX86_64, UnwindRegsX86_64, UnwinderX86_64};

use super::go::Caller;
use super::interpreter::Interpreter;
use super::modules::{Code, Modules};
use super::script::Memory;
use super::{MOST_FRAMES, Registers};
use crate::trace::recording::{ANONYMOUS, Frame};

/// Stands for an unknown frame pointer. Nothing can be read at this address.
const UNKNOWN: u64 = u64::MAX - 0xffff;

/// Where a process's code is.
#[derive(Default)]
pub(super) struct Process {
    /// Code, ascending.
    code: Vec<MappedCode>,
    unwinder: UnwinderX86_64<Arc<[u8]>>,
    cache: Box<CacheX86_64>,
    pub(super) interpreter: Option<Interpreter>,
}

/// The result of an unwind.
pub(super) struct Walk {
    /// The innermost first.
    pub(super) frames: Vec<Frame>,
    /// Where the return addresses were read, and what they are.
    pub(super) returns: Vec<(u64, u64)>,
    /// The frame pointers in an interpreter's generated code, which has no call frame information.
    pub(super) generated: Vec<u64>,
    /// The return address at which it ended, if no code is known there.
    pub(super) stray: Option<u64>,
}

/// A file's code in memory.
#[derive(Debug)]
struct MappedCode {
    at: Range<u64>,
    /// The load bias: what is added to the file's addresses.
    bias: u64,
    code: Option<Arc<Code>>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").field("code", &self.code.len()).finish_non_exhaustive()
    }
}

impl Process {
    /// Parses `/proc/TID/maps`.
    pub(super) fn new(tid: u32, maps: &str, memory: &File, modules: &mut Modules) -> Self {
        let mut process = Self::default();
        for line in maps.lines() {
            if let Some(mapping) = Mapping::parse(line).filter(|mapping| mapping.rights.contains('x')) {
                process.add_code(tid, mapping, modules);
            }
        }
        process.interpreter = process.code.iter().find_map(|MappedCode { code, bias, .. }| {
            let symbols =
                code.as_ref()?.symbols.iter().map(|(name, at)| (name.as_str(), at.wrapping_add(*bias)));
            Interpreter::find(tid, &symbols.collect(), &Memory::new(memory))
        });
        process
    }

    fn add_code(&mut self, tid: u32, mapping: Mapping<'_>, modules: &mut Modules) {
        let Mapping { at, offset, path, .. } = mapping;
        let place = modules.beneath(path).unwrap_or_else(|| format!("/proc/{tid}/root{path}").into());
        let code = path.starts_with('/').then(|| modules.get(path, &place)).flatten();
        let stated = code.as_ref().and_then(|code| code.address(offset)).unwrap_or(0);
        let bias = if code.is_some() { at.start.wrapping_sub(stated) } else { 0 };
        if let Some(code) = &code {
            let module = framehop::Module::new(path.to_owned(), at.clone(), bias, code.frames.clone());
            self.unwinder.add_module(module);
        }
        self.code.push(MappedCode { at, bias, code });
    }

    /// Whether there is code at an address.
    pub(super) fn knows(&self, pc: u64) -> bool {
        self.mapped(pc).is_some()
    }

    fn mapped(&self, address: u64) -> Option<&MappedCode> {
        let after = self.code.partition_point(|mapped| mapped.at.end <= address);
        self.code.get(after).filter(|mapped| mapped.at.start <= address)
    }

    /// Unwinds a stack. `stack` is a copy starting at the stack pointer, and `memory` is the process's memory.
    pub(super) fn walk(&mut self, registers: Registers, stack: &[u8], memory: &File) -> Walk {
        let (mut returns, mut generated, mut stray) = (Vec::new(), Vec::new(), None);
        let mut frames: Vec<Frame> = self.frame(registers.pc).into_iter().collect();
        let mut at = FrameAddress::from_instruction_pointer(registers.pc);
        let mut regs = UnwindRegsX86_64::new(registers.pc, registers.sp, UNKNOWN);
        // Only x86-64 is unwound.
        while cfg!(target_arch = "x86_64") && frames.len() < MOST_FRAMES {
            let found = match self.go_caller(at.address_for_lookup()) {
                Some(caller) => self.leave_go(caller, regs.sp(), |address| {
                    word(registers.sp, stack, address).or_else(|| number(memory, address))
                }),
                None => self.leave_native(at, regs, registers.sp, stack, memory),
            };
            let Some((back, next)) = found else { break };
            let Some(address) = FrameAddress::from_return_address(back) else { break };
            let Some(frame) = self.frame(address.address_for_lookup()) else {
                stray = Some(address.address());
                break;
            };
            if matches!(self.interpreter, Some(Interpreter::V8(_)))
                && self.function(address.address_for_lookup()).is_none()
            {
                generated.push(next.bp());
            }
            // The return address is the last word of the frame that was left.
            returns.push((next.sp().wrapping_sub(8), address.address()));
            frames.push(frame);
            (at, regs) = (address, next);
        }
        Walk { frames, returns, generated, stray }
    }

    /// Leaves a frame by its call frame information. Returns the return address and the caller's registers.
    fn leave_native(
        &mut self,
        at: FrameAddress,
        mut regs: UnwindRegsX86_64,
        sp: u64,
        stack: &[u8],
        memory: &File,
    ) -> Option<(u64, UnwindRegsX86_64)> {
        let mut read = |address| word(sp, stack, address).ok_or(());
        let mut next = regs;
        let mut found = self.unwinder.unwind_frame(at, &mut next, &mut self.cache, &mut read);
        if found.is_err() && regs.bp() == UNKNOWN {
            regs.set_bp(self.frame_pointer(at.address_for_lookup(), &regs, sp, stack, memory)?);
            next = regs;
            found = self.unwinder.unwind_frame(at, &mut next, &mut self.cache, &mut read);
        }
        Some((found.ok()??.address(), next))
    }

    /// Leaves a Go frame. Returns the return address and the caller's registers.
    fn leave_go(
        &self,
        caller: Caller,
        sp: u64,
        read: impl Fn(u64) -> Option<u64>,
    ) -> Option<(u64, UnwindRegsX86_64)> {
        let leave = |sp: u64, depth: u64| {
            let slot = sp.checked_add(depth)?;
            let back = read(slot)?;
            Some((back, UnwindRegsX86_64::new(back, slot.checked_add(8)?, UNKNOWN)))
        };
        match caller {
            Caller::Above(depth) => leave(sp, depth),
            // Before it calls C, the runtime saves how much of the goroutine's stack is in use, and then the goroutine,
            // whose second word is the top of that stack. Older runtimes save them 40 bytes further up.
            Caller::OnGoroutine(depth) => [0, 40].into_iter().find_map(|saved| {
                let (used, goroutine) = (read(sp.checked_add(saved)?)?, read(sp.checked_add(saved + 8)?)?);
                let found = leave(read(goroutine.checked_add(8)?)?.checked_sub(used)?, depth)?;
                self.go_caller(found.0).map(|_| found)
            }),
            Caller::Unknown => None,
        }
    }

    /// How to leave the frame at an address, if that is in Go code.
    fn go_caller(&self, address: u64) -> Option<Caller> {
        let MappedCode { code, bias, .. } = self.mapped(address)?;
        code.as_ref()?.go.as_ref()?.caller(address.wrapping_sub(*bias))
    }

    /// The frame of an address; `None` if there is no code.
    fn frame(&self, address: u64) -> Option<Frame> {
        let mapped = self.mapped(address)?;
        let module = mapped.code.as_ref().map_or(ANONYMOUS, |code| code.module);
        Some(Frame { module, at: address.wrapping_sub(mapped.bias) })
    }

    /// The start of the function that contains an address.
    fn function(&self, address: u64) -> Option<u64> {
        let MappedCode { code, bias, .. } = self.mapped(address)?;
        Some(code.as_ref()?.function(address.wrapping_sub(*bias))?.wrapping_add(*bias))
    }

    /// Guesses the frame pointer of a function when no callee has saved it.
    fn frame_pointer(
        &self,
        address: u64,
        regs: &UnwindRegsX86_64,
        sp: u64,
        stack: &[u8],
        memory: &File,
    ) -> Option<u64> {
        let here = self.mapped(address)?;
        let function = self.function(address);
        let least = function.and_then(|function| {
            let mut code = [0; 32];
            memory.read_exact_at(&mut code, function).ok()?;
            regs.sp().checked_add(prologue(&code)?)
        });
        let top = sp + stack.len() as u64;
        let mut best: Option<(SlotMatch, u64)> = None;
        for at in (least.unwrap_or(regs.sp())..top).step_by(8) {
            let (Some(saved), Some(back)) = (word(sp, stack, at), word(sp, stack, at + 8)) else { break };
            let Some(caller) = self.mapped(back.wrapping_sub(1)) else { continue };
            let is_far = !std::ptr::eq(caller, here);
            let fit = match called(memory, back) {
                Some(CallTarget::At(target)) if Some(target) == function => SlotMatch::Sure,
                Some(_) if Some(at) == least => SlotMatch::Fitting,
                Some(CallTarget::At(_)) if function.is_some() => continue,
                Some(_) if saved > at && saved < top => SlotMatch::Likely,
                Some(CallTarget::Somewhere) if is_far => SlotMatch::Possible,
                _ => continue,
            };
            if best.is_none_or(|(known, _)| fit < known) {
                best = Some((fit, at));
            }
            if fit == SlotMatch::Sure {
                break;
            }
        }
        best.map(|(_, at)| at)
    }
}

/// How well a stack slot fits as a function's saved frame pointer, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SlotMatch {
    /// The call before the return address is one of this function.
    Sure,
    /// It is where the prologue says.
    Fitting,
    /// It may be, and the saved frame pointer leads further up the stack.
    Likely,
    /// It may be.
    Possible,
}

/// The size of a function's frame below its frame pointer, if it has a standard prologue.
fn prologue(code: &[u8]) -> Option<u64> {
    // ENDBR64; PUSH RBP and MOV RBP, RSP; any other PUSH; SUB RSP.
    let code = code.strip_prefix(&[0xf3, 0x0f, 0x1e, 0xfa]).unwrap_or(code);
    let (mut code, mut pushed) = (code.strip_prefix(&[0x55, 0x48, 0x89, 0xe5])?, 0);
    while let [0x50..=0x57, rest @ ..] | [0x41, 0x50..=0x57, rest @ ..] = code {
        (code, pushed) = (rest, pushed + 8);
    }
    Some(match *code {
        [0x48, 0x83, 0xec, bytes, ..] => pushed + u64::from(bytes),
        [0x48, 0x81, 0xec, a, b, c, d, ..] => pushed + u64::from(u32::from_le_bytes([a, b, c, d])),
        _ => pushed,
    })
}

/// What the call instruction before a return address calls.
enum CallTarget {
    At(u64),
    Somewhere,
}

fn called(memory: &File, back: u64) -> Option<CallTarget> {
    const LONGEST: usize = 7;
    let mut code = [0; LONGEST];
    memory.read_exact_at(&mut code, back.checked_sub(LONGEST as u64)?).ok()?;
    let distance = i32::from_le_bytes(code[3..].try_into().expect("four bytes"));
    let target = back.wrapping_add_signed(distance.into());
    if code[2] == 0xe8 {
        return Some(CallTarget::At(stub(memory, target).unwrap_or(target)));
    }
    // FF /2, an indirect call. Only a RIP-relative one has a known target.
    if code[1..3] == [0xff, 0x15] {
        return Some(number(memory, target).map_or(CallTarget::Somewhere, CallTarget::At));
    }
    let is_call = |len: usize| code[LONGEST - len] == 0xff && (code[LONGEST - len + 1] >> 3) & 7 == 2;
    [2, 3, 4, 6, 7].into_iter().any(is_call).then_some(CallTarget::Somewhere)
}

/// The target of a PLT stub.
fn stub(memory: &File, at: u64) -> Option<u64> {
    let mut code = [0; 11];
    memory.read_exact_at(&mut code, at).ok()?;
    // ENDBR64, and BND before the jump.
    let marked = 4 * usize::from(code[..4] == [0xf3, 0x0f, 0x1e, 0xfa]);
    let from = marked + usize::from(code[marked] == 0xf2);
    let distance = code[from..].strip_prefix(&[0xff, 0x25])?.get(..4)?;
    let distance = i32::from_le_bytes(distance.try_into().expect("four bytes"));
    number(memory, at.wrapping_add(from as u64 + 6).wrapping_add_signed(distance.into()))
}

fn number(memory: &File, at: u64) -> Option<u64> {
    let mut bytes = [0; 8];
    memory.read_exact_at(&mut bytes, at).ok()?;
    Some(u64::from_le_bytes(bytes))
}

/// A word of a stack that begins at `sp`.
fn word(sp: u64, stack: &[u8], address: u64) -> Option<u64> {
    let at = usize::try_from(address.checked_sub(sp)?).ok()?;
    let bytes = stack.get(at..at.checked_add(8)?)?;
    Some(u64::from_ne_bytes(bytes.try_into().expect("eight bytes")))
}

/// A line of `/proc/TID/maps`.
pub(in crate::record) struct Mapping<'l> {
    at: Range<u64>,
    rights: &'l str,
    /// Where in the file.
    offset: u64,
    /// The file's inode number.
    pub(in crate::record) inode: u64,
    path: &'l str,
}

impl<'l> Mapping<'l> {
    /// The file range behind `addresses`, if this is a shared mapping that overlaps them.
    pub(in crate::record) fn shared(&self, addresses: &Range<u64>) -> Option<Range<u64>> {
        let both = self.at.start.max(addresses.start)..self.at.end.min(addresses.end);
        let in_file = |address: u64| self.offset.saturating_add(address - self.at.start);
        (self.rights.ends_with('s') && !both.is_empty()).then(|| in_file(both.start)..in_file(both.end))
    }

    pub(in crate::record) fn parse(line: &'l str) -> Option<Self> {
        let mut words = line.splitn(6, ' ');
        let (from, to) = words.next()?.split_once('-')?;
        let (rights, offset, _device, inode) = (words.next()?, words.next()?, words.next()?, words.next()?);
        let path = words.next().unwrap_or_default().trim_start();
        let number = |hex: &str| u64::from_str_radix(hex, 16).ok();
        let at = number(from)?..number(to)?;
        Some(Self { at, rights, offset: number(offset)?, inode: inode.parse().ok()?, path })
    }
}
