//! Negotiates FUSE capabilities and limits with the kernel (FUSE_INIT).

use fuser::{InitFlags, KernelConfig};

/// Maximum size of a read or write. This is the kernel's limit unless a sysctl raises it.
pub(crate) const MAX_WRITE: u32 = 1 << 20;
/// From this number of background requests on, the kernel omits optional read-ahead and write-back.
const CONGESTION_THRESHOLD: u16 = 48;
/// The kernel's cap on the limit of an ordinary user's mount.
const USER_LIMIT_FILE: &str = "/sys/module/fuse/parameters/max_user_bgreq";
/// That cap on a machine with less than 1 GiB of memory.
const SMALL_USER_LIMIT: u16 = 256;
/// The least limit that is requested, whatever the cap.
const MIN_USER_LIMIT: u16 = 64;

/// The limit on background requests in flight, such as read-ahead and write-back. It is as high as
/// possible, because an invalidation cannot see the requests that the limit holds back.
pub(crate) fn background_limit() -> u16 {
    if rustix::process::geteuid().is_root() {
        u16::MAX
    } else {
        let text = std::fs::read_to_string(USER_LIMIT_FILE).unwrap_or_default();
        text.trim().parse().unwrap_or(SMALL_USER_LIMIT).max(MIN_USER_LIMIT)
    }
}

/// The capabilities that a mount requests, besides those that fuser always does.
const WANTED: &[InitFlags] = &[
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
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
    // Only with `ExtraOptions::idmap`. It must follow FUSE_POSIX_ACL, on which fuser makes it depend.
    InitFlags::FUSE_ALLOW_IDMAP,
];

/// Earlier releases requested this too. The kernel then asks for the attributes of only the first
/// entries of a directory, unless the program uses them before it lists the next ones.
const FORMERLY_WANTED: InitFlags = InitFlags::FUSE_READDIRPLUS_AUTO;

/// The outcome of FUSE_INIT, which holds for the life of the connection. Later releases read this
/// message.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Negotiated {
    /// The minor version of the kernel's protocol.
    #[prost(uint32, tag = "1")]
    pub minor: u32,
    /// The capabilities of the kernel.
    #[prost(uint64, tag = "2")]
    pub offered: u64,
    /// Those of them that the mount has requested.
    #[prost(uint64, tag = "3")]
    pub requested: u64,
}

impl Negotiated {
    pub(crate) const fn allows_idmap(&self) -> bool {
        self.requested & InitFlags::FUSE_ALLOW_IDMAP.bits() != 0
    }

    /// The capabilities to offer so that [`negotiate`] has this outcome again. `None` if the connection
    /// has one that this release does not handle.
    pub(crate) fn offer_to_repeat(&self) -> Option<u64> {
        let wanted = WANTED.iter().fold(FORMERLY_WANTED.bits(), |all, flag| all | flag.bits());
        (self.requested & !wanted == 0).then_some(self.offered & !wanted | self.requested)
    }
}

pub(crate) fn negotiate(config: &mut KernelConfig, idmap: bool) -> Negotiated {
    let (minor, offered) = (config.kernel_abi().1, config.capabilities().bits());
    // This capability changes the layout of SETXATTR. Without it, every release can continue the
    // connection of every other.
    config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
    let mut requested = 0;
    for &flag in WANTED.iter().filter(|flag| idmap || **flag != InitFlags::FUSE_ALLOW_IDMAP) {
        if config.add_capabilities(flag).is_ok() {
            requested |= flag.bits();
        } else if offered & flag.bits() == 0 {
            tracing::info!(?flag, "the kernel lacks a FUSE capability; continuing without it");
        }
    }
    let _ = config.set_max_write(MAX_WRITE);
    let _ = config.set_max_background(background_limit());
    let _ = config.set_congestion_threshold(CONGESTION_THRESHOLD);
    if let Err(limit) = config.set_max_readahead(MAX_WRITE) {
        let _ = config.set_max_readahead(limit);
    }
    Negotiated { minor, offered, requested }
}
