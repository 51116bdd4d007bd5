//! Pushes a file's size to the kernel.
//!
//! The kernel discards a GETATTR reply if the inode was invalidated after the request was sent,
//! because the reply might be stale (Linux, fs/fuse/inode.c, `fuse_change_attributes`). A read then
//! continues with the previously cached size, however old, and sees a false end of file.
//!
//! No notification carries attributes. However, `FUSE_NOTIFY_STORE` extends the cached size to the
//! end of the stored range before it copies the data. This module sends a store whose data is
//! unreadable: the size is updated, no page changes, and the kernel returns `EFAULT`.

use std::os::fd::{AsRawFd, OwnedFd};

use rustix::io::Errno;

use crate::types::Ino;

const NOTIFY_STORE: i32 = 4;
const HEADER_BYTES: usize = 40;
/// Maximum data length that a store message declares.
const MAX_STORE_BYTES: u64 = 1 << 20;

/// Raises the kernel's size of `ino` to at least `size`. `page` is the offset of a page below
/// `size`. The call blocks if a request has that page locked.
pub(crate) fn send_size(device: &OwnedFd, ino: Ino, page: u64, size: u64) -> Result<(), Errno> {
    let data_length = size.saturating_sub(page);
    if data_length == 0 || data_length > MAX_STORE_BYTES {
        return Err(Errno::INVAL);
    }
    let mut header = [0; HEADER_BYTES];
    let length = HEADER_BYTES as u32 + data_length as u32;
    header[..4].copy_from_slice(&length.to_ne_bytes());
    header[4..8].copy_from_slice(&NOTIFY_STORE.to_ne_bytes());
    // Bytes 8..16, the request ID, stay zero.
    header[16..24].copy_from_slice(&ino.0.to_ne_bytes());
    header[24..32].copy_from_slice(&page.to_ne_bytes());
    header[32..36].copy_from_slice(&(data_length as u32).to_ne_bytes());
    match write_store(device, &header, data_length as usize) {
        Err(Errno::FAULT) => Ok(()),
        Ok(()) => Err(Errno::INVAL),
        Err(error) => Err(error),
    }
}

/// Sends `header`, followed by `data_length` bytes at an unreadable address.
#[expect(unsafe_code, reason = "safe Rust cannot refer to unreadable memory")]
fn write_store(
    device: &OwnedFd,
    header: &[u8; HEADER_BYTES],
    data_length: usize,
) -> Result<(), Errno> {
    // The first page of the address space is never mapped.
    let unmapped = std::ptr::without_provenance_mut(1);
    let parts = [
        libc::iovec { iov_base: header.as_ptr().cast_mut().cast(), iov_len: HEADER_BYTES },
        libc::iovec { iov_base: unmapped, iov_len: data_length },
    ];
    // SAFETY: the call only reads from the two ranges. The first is `header`. The kernel detects
    // that the second is unreadable and returns an error.
    let sent = unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) };
    if sent >= 0 {
        return Ok(());
    }
    Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO))
}
