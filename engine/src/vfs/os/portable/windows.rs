//! The portable backend's calls on Windows.
//!
//! The engine renames, replaces and removes files that are open. That works because the standard library opens every file
//! with all three sharing modes, and because NTFS on current Windows gives renames and deletions POSIX semantics. Other
//! volumes need the module `aside`.
#![expect(unsafe_code, reason = "these calls of Windows have no safe wrapper")]

use std::fs::{File, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::os::windows::io::{AsRawHandle, FromRawHandle};
use std::path::Path;
use std::ptr::null_mut;

use winapi_util::file::information;
use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_DELETE_PENDING, ERROR_INVALID_FUNCTION, ERROR_LOCK_VIOLATION,
    ERROR_NOT_SUPPORTED, ERROR_SHARING_VIOLATION, GENERIC_WRITE, INVALID_HANDLE_VALUE, WIN32_ERROR,
};
use windows_sys::Win32::Storage::FileSystem::{
    FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_SHARE_DELETE, FILE_SHARE_READ,
    FILE_SHARE_WRITE, GetVolumeInformationByHandleW, LOCKFILE_EXCLUSIVE_LOCK, LOCKFILE_FAIL_IMMEDIATELY,
    LockFileEx, ReOpenFile, UnlockFile,
};
use windows_sys::Win32::System::IO::{OVERLAPPED, OVERLAPPED_0, OVERLAPPED_0_0};

use super::FileId;
use crate::vfs::OutOfDescriptors;

/// The upper half of the offset of the one byte that is locked. Locks are mandatory, so the standard library's lock on the
/// whole file would keep readers and backups from reading the identity file. No file reaches this offset, 2^62.
const LOCK_OFFSET_HIGH: u32 = 1 << 30;

fn is_any_of(error: &io::Error, codes: &[WIN32_ERROR]) -> bool {
    error.raw_os_error().is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

/// Whether the cause may be another program's handle. Virus scanners and indexers open new files briefly, without sharing
/// them. Windows reports some of these conflicts, and a pending deletion, as "access denied".
pub(super) fn may_be_in_use(error: &io::Error) -> bool {
    is_any_of(error, &[ERROR_SHARING_VIOLATION, ERROR_ACCESS_DENIED, ERROR_DELETE_PENDING])
}

/// A file inherits its directory's access control list.
pub(super) fn private_file() -> OpenOptions {
    File::options()
}

/// The inherited access control list already admits the directory's owner.
pub(super) fn inherit_owner(_path: &Path, _store: &Path) -> io::Result<()> {
    Ok(())
}

pub(super) fn id(file: &File) -> io::Result<FileId> {
    let about = information(file)?;
    Ok(FileId { device: about.volume_serial_number(), number: about.file_index() })
}

pub(super) fn id_at(path: &Path) -> io::Result<FileId> {
    id(&open_for_metadata(path)?)
}

/// Opens a file, a directory or a link itself. Without access rights, the handle conflicts with no sharing mode.
fn open_for_metadata(path: &Path) -> io::Result<File> {
    File::options()
        .access_mode(0)
        .custom_flags(FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT)
        .open(path)
}

pub(super) fn links(file: &File) -> io::Result<u64> {
    Ok(information(file)?.number_of_links())
}

/// This moves the handle's cursor, which nothing uses: each read and write passes its own offset in a single call.
pub(super) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buf, offset)
}

pub(super) fn write_at(file: &File, buf: &[u8], offset: u64) -> io::Result<usize> {
    file.seek_write(buf, offset)
}

/// `FlushFileBuffers` needs write access, so this flushes the file through a second handle.
pub(super) fn sync_read_only(file: &File) -> io::Result<()> {
    let sharing = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    // SAFETY: the call takes a handle that is open and no address.
    let handle = unsafe { ReOpenFile(file.as_raw_handle(), GENERIC_WRITE, sharing, 0) };
    if handle == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle is open, and nothing else owns it.
    unsafe { File::from_raw_handle(handle) }.sync_all()
}

pub(super) fn has_posix_names(dir: &File) -> io::Result<bool> {
    const FILE_SUPPORTS_POSIX_UNLINK_RENAME: u32 = 0x400;
    let mut flags = 0;
    let handle = dir.as_raw_handle();
    // SAFETY: the handle is open, `flags` outlives the call, and the other results are optional.
    let is_known = unsafe {
        GetVolumeInformationByHandleW(
            handle,
            null_mut(),
            0,
            null_mut(),
            null_mut(),
            &raw mut flags,
            null_mut(),
            0,
        )
    };
    if is_known == 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(flags & FILE_SUPPORTS_POSIX_UNLINK_RENAME != 0)
    }
}

pub(super) fn open_directory(path: &Path) -> io::Result<File> {
    open_for_metadata(path)
}

/// Windows documents no equivalent of a directory fsync. NTFS accepts `FlushFileBuffers` on a directory that is open for
/// writing. Where that is unsupported, this does nothing, which is one reason for the backend's caveat.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    let dir = File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    match dir.map_err(OutOfDescriptors::of_opening)?.sync_all() {
        Err(e) if is_any_of(&e, &[ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED]) => Ok(()),
        synced => synced,
    }
}

/// Syncs a directory above the store, if possible. Users often cannot open one for writing, such as a drive's root.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    match sync_directory(path) {
        Err(e) if may_be_in_use(&e) => Ok(()),
        synced => synced,
    }
}

pub(super) fn try_lock(file: &File) -> io::Result<bool> {
    let offset = OVERLAPPED_0 { Anonymous: OVERLAPPED_0_0 { Offset: 0, OffsetHigh: LOCK_OFFSET_HIGH } };
    let mut request = OVERLAPPED { Anonymous: offset, ..OVERLAPPED::default() };
    let flags = LOCKFILE_EXCLUSIVE_LOCK | LOCKFILE_FAIL_IMMEDIATELY;
    // SAFETY: the handle is open and synchronous, so `request` is not used after the call returns.
    if unsafe { LockFileEx(file.as_raw_handle(), flags, 0, 1, 0, &raw mut request) } != 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    if is_any_of(&error, &[ERROR_LOCK_VIOLATION]) { Ok(false) } else { Err(error) }
}

pub(super) fn unlock(file: &File) -> io::Result<()> {
    // SAFETY: the call takes a handle that is open and no address.
    let is_unlocked = unsafe { UnlockFile(file.as_raw_handle(), 0, LOCK_OFFSET_HIGH, 1, 0) } != 0;
    if is_unlocked { Ok(()) } else { Err(io::Error::last_os_error()) }
}
