//! The one list of methods for the types that wrap a file system or a file. A method that is missing here would fall back to
//! the trait's default, so the wrappers deny `clippy::missing_trait_methods`.

/// Defines methods that call those of `self.0`. `forward!(File)` covers all of that trait, and `forward!(Vfs)` the methods
/// whose signatures mention neither `Self` nor its file type.
macro_rules! forward {
    (Vfs) => {
        forward! {
            create_root() -> io::Result<()>;
            create_dir(path: &str) -> io::Result<()>;
            list(dir: &str) -> io::Result<Vec<String>>;
            rename(from: &str, to: &str) -> io::Result<()>;
            remove(path: &str) -> io::Result<()>;
            sync_dir(dir: &str) -> io::Result<()>;
            available_space() -> io::Result<u64>;
            unshare_blocks(path: &str) -> io::Result<()>;
            caveat() -> io::Result<Option<&'static str>>;
            entropy() -> io::Result<[u8; 16]>;
        }
    };
    (File) => {
        forward! {
            len() -> io::Result<u64>;
            is_empty() -> io::Result<bool>;
            read_at(buf: &mut [u8], offset: u64) -> io::Result<usize>;
            read_cached(buf: &mut [u8], offset: u64) -> bool;
            begin_read(offset: u64, len: u64);
            forget(offset: u64, len: u64);
            drop_cache();
            map() -> Option<Box<dyn Mapping>>;
            write_at(buf: &[u8], offset: u64) -> io::Result<usize>;
            write_vectored_at(slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;
            begin_sync(offset: u64, len: u64);
            allocate(len: u64) -> io::Result<bool>;
            release();
            set_len(len: u64) -> io::Result<()>;
            sync_data() -> io::Result<()>;
            sync_all() -> io::Result<()>;
            try_lock() -> io::Result<bool>;
            is_shared() -> io::Result<bool>;
            has_hole() -> io::Result<bool>;
            is_named(path: &str) -> io::Result<bool>;
            may_be_named(path: &str) -> io::Result<bool>;
        }
    };
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        #[inline]
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.0.$name($($argument),*)
        }
    )*};
}

pub(crate) use forward;
