//! Runs a mount against a model of the kernel, in virtual time, while another mount changes a file.

mod folios;
mod lost_locks;
mod mappings;
mod model;
mod names;
mod reuse;
mod sizes;
mod slow;

use std::{sync::Arc, time::Duration};

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::{Config, Fs, InodeNo, SetAttributes, mkfs};
use fuse::{ExtraOptions, Options};
use lockservice::{Locks as _, testing::LocalLocks};
use world::testing::{sleep, test_world};

use self::model::Model;
use crate::{
    convert::ino_out,
    kernel_cache::invalidate::Invalidator,
    lifecycle::{connect_caches, new_mounted_fs},
};

const NAME: &[u8] = b"file";
const OWNER: fs::Caller = fs::Caller { uid: 7, gid: 7, umask: 0 };

struct Machines {
    kernel: Arc<Model>,
    invalidator: Arc<Invalidator>,
    other: Arc<Fs>,
    file: InodeNo,
    _locks: LocalLocks,
}

impl Machines {
    /// The kernel has looked up a file of `size` bytes, none of which is zero.
    async fn with_file(size: u64, lends: bool) -> Self {
        let world = test_world();
        let disk = MemoryDisk::new();
        let raw: Arc<dyn VirtualDisk> = disk.open(Fence(u64::MAX));
        mkfs::format(&world, &raw, mkfs::Root { uid: 0, gid: 0, mode: 0o777 }).await.unwrap();
        let locks = LocalLocks::new(world.clone());
        let start = async || {
            let clerk = locks.open("test").await.unwrap();
            let disk = disk.open(Fence(clerk.session().0));
            let fs = Fs::new(world.clone(), disk, clerk.clone(), Config::default());
            if !lends {
                fs.disable_loans();
            }
            clerk.attach(fs.clone(), None);
            fs.start().await.unwrap();
            fs
        };
        let other = start().await;
        let file = other.create(InodeNo::ROOT, NAME, 0o644, OWNER).await.unwrap().attributes.ino;
        other.append(file, model::data(size)).await.unwrap();
        let mount = new_mounted_fs(
            &world,
            &start().await,
            &Options::default(),
            ExtraOptions::default(),
            String::new(),
        );
        let kernel = Model::new(&mount, ino_out(file));
        let invalidator = connect_caches(&mount, kernel.clone());
        kernel.resolve(NAME).await;
        Self { kernel, invalidator, other, file, _locks: locks }
    }

    async fn append_elsewhere(&self, length: u64) {
        self.other.append(self.file, model::data(length)).await.unwrap();
    }

    async fn truncate_elsewhere(&self, size: u64) {
        self.set_elsewhere(SetAttributes { size: Some(size), ..SetAttributes::default() }).await;
    }

    /// The file as the other mount reads it.
    async fn contents(&self) -> Vec<u8> {
        self.other.read(self.file, 0, u32::MAX.into()).await.unwrap().concat()
    }

    async fn set_elsewhere(&self, set: SetAttributes) {
        self.other.setattr(self.file, set).await.unwrap();
    }
}

async fn pause(millis: u64) {
    if millis > 0 {
        sleep(Duration::from_millis(millis)).await;
    }
}

async fn after<T>(millis: u64, work: impl Future<Output = T>) -> T {
    pause(millis).await;
    work.await
}
