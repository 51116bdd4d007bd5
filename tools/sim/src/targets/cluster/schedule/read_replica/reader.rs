//! A program that reads the workload's files on a read replica, and records what it sees.

use std::sync::Arc;

use fs::InodeNo;
use parking_lot::Mutex;
use world::{Clock, World};

use super::{RETRY_INTERVAL, on_disk};
use crate::{
    runtime::rng::Rng,
    targets::cluster::{
        check::replica_reads::Read,
        model::{File, Register, Value},
        tree::{Dirent, Tree},
        view::View,
        workload::{SECTORS, value_of},
    },
};

/// The longest pause between two files that the replica reads.
const MAX_PAUSE_MILLIS: u64 = 120;

pub(super) struct Reader {
    pub(super) world: World,
    /// A clock that shows the true time.
    pub(super) clock: Arc<dyn Clock>,
    pub(super) rng: Rng,
    pub(super) stride: u64,
    pub(super) reads: Arc<Mutex<Vec<Read>>>,
}

impl Reader {
    pub(super) async fn run(mut self, view: View, tree: Tree) {
        while view.walk(&tree).await.is_err() {
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
        let names = tree.all_names();
        loop {
            let name = names[self.rng.pick(names.len())];
            // Faults may make calls fail, and a step may delete the file.
            let _ = self.read_file(&view, name).await;
            self.world.clock.sleep(self.rng.millis(0, MAX_PAUSE_MILLIS)).await;
        }
    }

    async fn read_file(&self, view: &View, name: Dirent) -> Result<(), fs::Error> {
        let Some((ino, file)) = self.lookup(view, name).await?.filter(|_| name.is_file()) else {
            return Ok(());
        };
        for sector in 0..SECTORS {
            let called = self.clock.now().0;
            let bytes = view.read(ino, sector * self.stride, self.stride).await?;
            // A step may have deleted the file, which then shows its old content or none.
            if find(view, name).await? != Some((ino, file)) {
                break;
            }
            let value = Value::Number(value_of(&bytes).unwrap_or(u64::MAX));
            self.record(Register::Sector(file, sector), value, called);
        }
        Ok(())
    }

    async fn lookup(
        &self,
        view: &View,
        name: Dirent,
    ) -> Result<Option<(InodeNo, File)>, fs::Error> {
        let called = self.clock.now().0;
        let found = find(view, name).await?;
        self.record(name.register(), found.map_or(Value::Absent, |it| Value::File(it.1)), called);
        Ok(found)
    }

    fn record(&self, register: Register, value: Value, called: u64) {
        self.reads.lock().push(Read { register, value, called, returned: self.clock.now().0 });
    }
}

/// Returns the replica's inode number for `name`, and the file as the writers know it.
async fn find(view: &View, name: Dirent) -> Result<Option<(InodeNo, File)>, fs::Error> {
    let found = view.lookup(name.dir, &name.name()).await?;
    Ok(found.map(|it| (it.ino, File { ino: on_disk(it.ino).0, generation: it.generation })))
}
