//! Negotiates FUSE capabilities and limits with the kernel (FUSE_INIT).

use fuser::{InitFlags, KernelConfig};

/// Maximum size of a read or write. This is the kernel's limit unless a sysctl raises it.
const MAX_WRITE: u32 = 1 << 20;
/// Maximum number of background requests in flight, such as read-ahead and releases.
const MAX_BACKGROUND: u16 = 64;

pub(crate) fn negotiate(config: &mut KernelConfig) {
    let wanted = [
        InitFlags::FUSE_PARALLEL_DIROPS,
        InitFlags::FUSE_DO_READDIRPLUS,
        InitFlags::FUSE_READDIRPLUS_AUTO,
        // Cached reads check the attributes first, so cached data also expires with the lease.
        InitFlags::FUSE_AUTO_INVAL_DATA,
        InitFlags::FUSE_CACHE_SYMLINKS,
        InitFlags::FUSE_ASYNC_DIO,
        // Files opened for appending use direct I/O, and must still support mmap.
        InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
        // Advisory locks are cluster-wide.
        InitFlags::FUSE_POSIX_LOCKS,
        InitFlags::FUSE_FLOCK_LOCKS,
        // The kernel enforces ACLs. The file system applies default ACLs, so it needs the umask.
        InitFlags::FUSE_POSIX_ACL,
        InitFlags::FUSE_DONT_MASK,
        // Without this flag, the kernel would send a GETXATTR before each write.
        InitFlags::FUSE_HANDLE_KILLPRIV_V2,
        // A file handle must open after the kernel has evicted its inode.
        InitFlags::FUSE_EXPORT_SUPPORT,
        // FUSE_SETXATTR_EXT is left out: fuser would refuse every ACL change by an owner who is not
        // in the file's group.
    ];
    for flag in wanted {
        if config.add_capabilities(flag).is_err() {
            tracing::info!(?flag, "the kernel lacks a FUSE capability; continuing without it");
        }
    }
    let _ = config.set_max_write(MAX_WRITE);
    let _ = config.set_max_background(MAX_BACKGROUND);
    if let Err(limit) = config.set_max_readahead(MAX_WRITE) {
        let _ = config.set_max_readahead(limit);
    }
}
