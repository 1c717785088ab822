//! The methods of [`Backup`] that take any file system.

use seawall_format::types::Position;

use crate::backup::{Backup, Purpose};
use crate::types::error::Result;
use crate::vfs::{DynVfs, Vfs};

impl Backup {
    /// Like [`Backup::of`], on any file system.
    #[doc(hidden)]
    pub fn of_vfs<V: Vfs>(vfs: V) -> Result<Self> {
        Self::of_directory(DynVfs::new(vfs), false)
    }

    /// Like [`Backup::write_to`], on any file system.
    #[doc(hidden)]
    pub fn write_in<V: Vfs>(
        &self,
        vfs: &V,
        purpose: Purpose,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Position> {
        self.write_raw(&DynVfs::new(vfs.clone()), purpose, progress)
    }
}
