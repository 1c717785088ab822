//! The type parameter of a mirrored store's handles. The mirror's file system itself has no type parameter, and is private.

use std::convert::Infallible;
use std::io;
use std::marker::PhantomData;

use super::{Access, File, Vfs};

/// Marks the handles of a store that [`Engine::open_mirrored_in`](crate::Engine::open_mirrored_in) has opened on two file
/// systems of type `V`. It has no values.
#[derive(Clone)]
pub struct Mirrored<V: Vfs> {
    never: Infallible,
    members: PhantomData<fn() -> V>,
}

/// The file type of [`Mirrored`]. It has no values.
pub struct MirroredFile<V: Vfs> {
    never: Infallible,
    members: PhantomData<fn() -> V>,
}

/// Defines methods that cannot be called, because there is no value to call them on.
macro_rules! uncallable {
    ($($name:ident($($type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $(_: $type),*) -> io::Result<$result> {
            match self.never {}
        }
    )*};
}

impl<V: Vfs> Vfs for Mirrored<V> {
    type File = MirroredFile<V>;

    const PIECE: usize = V::PIECE;

    const OPEN_FILES: usize = V::OPEN_FILES;

    uncallable! {
        create_root() -> ();
        create_dir(&str) -> ();
        list(&str) -> Vec<String>;
        create(&str) -> Self::File;
        open(&str, Access) -> Self::File;
        rename(&str, &str) -> ();
        remove(&str) -> ();
        sync_dir(&str) -> ();
        available_space() -> u64;
        entropy() -> [u8; 16];
    }
}

impl<V: Vfs> File for MirroredFile<V> {
    uncallable! {
        len() -> u64;
        read_at(&mut [u8], u64) -> usize;
        write_at(&[u8], u64) -> usize;
        set_len(u64) -> ();
        sync_data() -> ();
        sync_all() -> ();
        try_lock() -> bool;
        is_named(&str) -> bool;
    }
}
