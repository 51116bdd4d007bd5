//! Feature bits, the structures that need them, and the Linux calls beyond POSIX.

mod extremes;
mod features;
mod flags;
mod names;
mod privileges;
mod xattrs;

use std::sync::Arc;

use blockstore::{Durability, Fence, Offset, VirtualDisk};
use bytes::Bytes;
use fs::{InodeNo, layout::inode::InodeBlock};
use lockservice::Locks;

use crate::common::{Mount, Volume};

const EPERM: i32 = 1;
const ENOENT: i32 = 2;
const EINVAL: i32 = 22;
const ENOSPC: i32 = 28;
const EOPNOTSUPP: i32 = 95;
const ESTALE: i32 = 116;

fn raw_disk(volume: &Volume) -> Arc<dyn VirtualDisk> {
    volume.disk.open(Fence(u64::MAX))
}

async fn read_raw(volume: &Volume, at: Offset, length: u64) -> Vec<u8> {
    raw_disk(volume).read(at, length).await.unwrap().to_vec()
}

async fn write_raw(volume: &Volume, at: Offset, bytes: &[u8]) {
    let data = vec![Bytes::copy_from_slice(bytes)];
    raw_disk(volume).write(at, data, Durability::Now).await.unwrap();
}

async fn stored_inode(volume: &Volume, ino: InodeNo) -> InodeBlock {
    InodeBlock::decode(&read_raw(volume, ino.address(), 512).await).unwrap().unwrap()
}

/// Kills `mount` and drops all unflushed writes. The returned mount replays the journal.
async fn crash(volume: &Volume, mount: &Mount) -> Mount {
    mount.clerk.abandon();
    volume.disk.fence(Fence(mount.clerk.session().0));
    volume.disk.crash_to_flushed();
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    volume.mount().await
}
