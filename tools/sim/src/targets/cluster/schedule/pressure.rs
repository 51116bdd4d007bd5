//! After all faults have ended, two clients with tiny caches write, read, truncate and delete files
//! that are several times as large. No fault is active, so no call may reach its deadline.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{Caller, Error as FsError, Fs, InodeNo, Lookup, SetAttributes};
use parking_lot::Mutex;

use super::Schedule;
use crate::{Error, targets::cluster::recorder::is_timeout};

const CACHE_BYTES: u64 = 64 << 10;
const WRITE_BYTES: u64 = 32 << 10;
const FILE_BYTES: u64 = 4 * CACHE_BYTES;
/// One in this many schedules has this phase, which costs about as much as the rest of a schedule.
const ONE_IN: u64 = 8;

impl Schedule {
    pub(super) fn run_under_cache_pressure(&mut self) -> Result<(), Error> {
        if !self.seed.is_multiple_of(ONE_IN) {
            return Ok(());
        }
        self.config.cache_bytes = CACHE_BYTES;
        let results = Arc::new(Mutex::new(Vec::new()));
        let names = [("large-a", "large-b"), ("large-b", "large-a")];
        for (own, other) in names {
            let (client, mount) = self.start_client(None);
            let (world, running) = (mount.world.clone(), Arc::clone(&mount.running));
            let results = Arc::clone(&results);
            mount.world.spawn("cache pressure", async move {
                let fs = loop {
                    if let Some(running) = running.lock().clone() {
                        break running.view.fs;
                    }
                    world.clock.sleep(Duration::from_millis(10)).await;
                };
                let result = rewrite(&fs, own, other).await;
                results.lock().push(result);
            });
            self.mounts.push((client, mount));
        }
        self.until("large files are rewritten", |_| results.lock().len() == names.len())?;
        self.report.count("schedules with caches smaller than a file", 1);
        // A fault point can still delay a client for longer than its lease.
        let failed = results.lock().drain(..).filter_map(Result::err).find(is_timeout);
        failed.map_or(Ok(()), |error| Err(self.stuck(format!("no fault is active, but: {error}"))))
    }
}

/// Writes the file `own` and deletes it, twice, and reads the file `other` in between.
async fn rewrite(fs: &Fs, own: &str, other: &str) -> Result<(), FsError> {
    let (root, block) = (InodeNo::ROOT, Bytes::from(vec![0xa5; WRITE_BYTES as usize]));
    for _ in 0..2 {
        let ino = fs.create(root, own.as_bytes(), 0o644, Caller::default()).await?.attributes.ino;
        for _ in 0..FILE_BYTES / WRITE_BYTES {
            fs.append(ino, block.clone()).await?;
        }
        if let Lookup::Found(entry) = fs.lookup_open(root, other.as_bytes()).await? {
            fs.read(entry.attributes.ino, 0, FILE_BYTES).await?;
            fs.release(entry.attributes.ino);
        }
        let size = Some(WRITE_BYTES);
        fs.setattr(ino, SetAttributes { size, ..SetAttributes::default() }).await?;
        fs.fsync(ino).await?;
        fs.unlink(root, own.as_bytes()).await?;
        fs.release(ino);
    }
    Ok(())
}
