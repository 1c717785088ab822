//! Builds crash states, and hashes them without building them.
//!
//! [`View::hash`] of a choice always equals the hash of its [`View::image`]. If only data is pending in a file, the
//! hash is updated by one delta per kept micro-operation; the deltas add up because writes to a unit are ordered. If a
//! size is pending, the file is built once per subset of its micro-operations, and the hash is cached.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;

use crate::body::{Body, Entry, Listed, Tree};
use crate::choices::Order;
use crate::doubt::Doubt;
use crate::id::{Choice, MAX_FREE, Mask};
use crate::image::{Content, Image, file_term};
use crate::micro::{Effect, MicroOp, tear_places};
use crate::trace::Ino;

/// A crash point with its free micro-operations numbered, from which states are built.
#[derive(Debug)]
pub struct View<'a> {
    doubt: &'a Doubt<'a>,
    /// The order of the free micro-operations.
    pub order: Order,
    /// The index in the trace of each free micro-operation.
    pub free: Vec<usize>,
    /// The bit number of each pending micro-operation; `None` if it is forced.
    bits: Vec<Option<usize>>,
    /// Whether more than [`MAX_FREE`] micro-operations are free. The newest are then treated as lost.
    pub truncated: bool,
    files: BTreeMap<Ino, Touched>,
    /// The free directory changes.
    name_mask: Mask,
    names: FastMap<Mask, Rc<Names>>,
}

/// A file with pending changes.
#[derive(Debug, Default)]
struct Touched {
    /// Its free micro-operations.
    mask: Mask,
    /// Its pending micro-operations, as indexes into `doubt.pending`.
    pending: Vec<usize>,
    /// Whether the file must be built to hash it, because a size change or a forced change is pending.
    is_made: bool,
    /// For each free micro-operation, its bit and what it adds to the sum of the page terms.
    deltas: Vec<(usize, u128)>,
    memo: FastMap<Mask, (u128, u64)>,
}

/// The namespace that results from one subset of the pending directory changes.
#[derive(Debug)]
struct Names {
    list: Vec<Listed>,
    /// The part of the hash that does not depend on pending data.
    fixed: u128,
    /// The path hash and inode of each file with pending changes.
    touched: Vec<(u128, Ino)>,
}

/// A map for keys that are already hashes.
pub type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<Fold>>;

/// A fast hasher for masks and for keys that are already hashes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fold(u64);

impl Hasher for Fold {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, n: u64) {
        self.0 = (self.0.rotate_left(5) ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 ^= self.0 >> 32;
    }

    fn write_u128(&mut self, n: u128) {
        // The key is already a hash, so its low half is enough.
        self.0 = n as u64;
    }

    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }
}

impl<'a> View<'a> {
    /// Creates the view for the current position of `doubt`.
    #[must_use]
    pub fn new(doubt: &'a Doubt<'a>) -> Self {
        let mut view = Self {
            doubt,
            order: Order::default(),
            free: Vec::new(),
            bits: Vec::new(),
            truncated: false,
            files: BTreeMap::new(),
            name_mask: Mask::default(),
            names: FastMap::default(),
        };
        view.number();
        for at in 0..doubt.pending.len() {
            view.place(at);
        }
        view
    }

    /// Numbers the free micro-operations and computes their transitive order.
    fn number(&mut self) {
        let mut after: Vec<Vec<usize>> = Vec::new();
        for pending in &self.doubt.pending {
            if pending.forced {
                self.bits.push(None);
                continue;
            }
            self.bits.push(Some(self.free.len()));
            if self.free.len() < MAX_FREE {
                let before = self.doubt.op(pending).after.iter();
                after.push(before.filter_map(|id| self.free.binary_search(id).ok()).collect());
                self.free.push(pending.id);
            } else {
                self.truncated = true;
            }
        }
        self.order = Order::new(&after);
    }

    /// Assigns a pending micro-operation to its file, or to the namespace.
    fn place(&mut self, at: usize) {
        let pending = &self.doubt.pending[at];
        let effect = &self.doubt.op(pending).effect;
        let bit = self.bits[at].filter(|bit| *bit < MAX_FREE);
        let mask = if let Some(ino) = effect.file() {
            let file = self.files.entry(ino).or_default();
            file.pending.push(at);
            file.is_made |= pending.forced || matches!(effect, Effect::Size { .. });
            file.deltas.extend(bit.map(|bit| (bit, effect.delta())));
            &mut file.mask
        } else {
            &mut self.name_mask
        };
        bit.into_iter().for_each(|bit| mask.insert(bit));
    }

    /// Looks up a free micro-operation by bit number.
    #[must_use]
    pub fn op(&self, bit: usize) -> &'a MicroOp {
        &self.doubt.micro.ops[self.free[bit]]
    }

    /// Returns the offsets at which a free micro-operation can be torn.
    #[must_use]
    pub fn places(&self, bit: usize) -> Vec<usize> {
        tear_places(&self.op(bit).effect)
    }

    /// Returns the hash of the state that `choice` selects.
    pub fn hash(&mut self, choice: &Choice) -> u128 {
        let names = self.names(&choice.kept);
        names.touched.iter().fold(names.fixed, |total, (path, ino)| {
            let (sum, len) = self.file_hash(*ino, choice);
            total.wrapping_add(file_term(*path, sum, len))
        })
    }

    fn file_hash(&mut self, ino: Ino, choice: &Choice) -> (u128, u64) {
        let torn = choice.tear.filter(|tear| self.op(tear.bit).effect.file() == Some(ino));
        let file = &self.files[&ino];
        if !file.is_made {
            let (sum, len) = self.doubt.base.file_hash(ino);
            let kept = file.deltas.iter().filter(|(bit, _)| choice.kept.has(*bit)).map(|(_, delta)| *delta);
            let torn = torn.map(|tear| self.op(tear.bit).effect.torn(tear.at, tear.new_first).delta());
            return (kept.chain(torn).fold(sum, u128::wrapping_add), len);
        }
        let key = choice.kept.and(&file.mask);
        if let Some(known) = file.memo.get(&key).filter(|_| torn.is_none()) {
            return *known;
        }
        let body = self.body(ino, choice);
        if torn.is_none() {
            let file = self.files.get_mut(&ino).expect("the file was looked up above");
            file.memo.insert(key, (body.sum, body.len));
        }
        (body.sum, body.len)
    }

    /// Whether a pending micro-operation is kept.
    fn keeps(&self, at: usize, kept: &Mask) -> bool {
        self.bits[at].is_none_or(|bit| kept.has(bit))
    }

    /// Builds a file with pending changes, as `choice` leaves it.
    fn body(&self, ino: Ino, choice: &Choice) -> Body {
        let mut body = self.doubt.base.bodies.get(&ino).cloned().unwrap_or_default();
        for at in &self.files[&ino].pending {
            let effect = &self.doubt.op(&self.doubt.pending[*at]).effect;
            if self.keeps(*at, &choice.kept) {
                self.doubt.micro.apply(self.doubt.pending[*at].id, &mut body);
            } else if let Some(tear) = choice.tear.filter(|tear| self.bits[*at] == Some(tear.bit)) {
                effect.torn(tear.at, tear.new_first).apply_to(&mut body);
            }
        }
        body.clip();
        body
    }

    /// Returns the namespace for a kept set.
    fn names(&mut self, kept: &Mask) -> Rc<Names> {
        let key = kept.and(&self.name_mask);
        if let Some(known) = self.names.get(&key) {
            return Rc::clone(known);
        }
        let mut tree = Tree { names: self.doubt.base.names.clone(), ..Tree::default() };
        for (_, pending) in self.doubt.pending.iter().enumerate().filter(|(at, _)| self.keeps(*at, &key)) {
            self.doubt.op(pending).effect.apply_to_names(&mut tree);
        }
        let mut names = Names { list: tree.list(), fixed: 0, touched: Vec::new() };
        for listed in &names.list {
            match listed.entry {
                Entry::File(ino) if self.files.contains_key(&ino) => names.touched.push((listed.hash, ino)),
                _ => {
                    names.fixed = names.fixed.wrapping_add(listed.term(|ino| self.doubt.base.file_hash(ino)))
                }
            }
        }
        let names = Rc::new(names);
        self.names.insert(key, Rc::clone(&names));
        names
    }

    /// Builds the state that `choice` selects.
    pub fn image(&mut self, choice: &Choice) -> Image {
        let names = self.names(&choice.kept);
        let mut image = Image::default();
        for Listed { path, entry, .. } in &names.list {
            image.put_entry(path, entry, |ino| {
                if self.files.contains_key(&ino) {
                    return self.body(ino, choice).content();
                }
                self.doubt.base.bodies.get(&ino).map_or_else(Content::default, Body::content)
            });
        }
        image
    }
}
