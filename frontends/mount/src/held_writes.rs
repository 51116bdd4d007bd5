//! Write-back of mapped pages that was acknowledged to the kernel, and still waits for the lease.
//!
//! The kernel drops a file's pages in order, and waits for the WRITE of each dirty one. The later
//! pages would stay readable for as long as that WRITE waits. When the lease is ending, the mount
//! therefore replies at once and holds the data. Calls on the file and revocations of its lock wait
//! for the held writes. The kernel's limit on dirty pages bounds their size.

use std::{collections::BTreeMap, sync::Arc};

use fuse::Ino;
use futures_util::{FutureExt as _, future::Shared};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use world::World;

/// Completes when a task and all earlier ones of its inode have ended, and drop their senders.
type Completion = Shared<oneshot::Receiver<()>>;

/// The held writes of a mount, and the work that must follow them.
#[derive(Default)]
pub(crate) struct HeldWrites {
    latest: Mutex<BTreeMap<Ino, Completion>>,
}

impl HeldWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.latest.lock().is_empty()
    }

    pub(crate) fn contains(&self, ino: Ino) -> bool {
        self.latest.lock().contains_key(&ino)
    }

    /// Completes after the writes to `ino` that are held at the time of this call.
    pub(crate) fn completion(&self, ino: Ino) -> impl Future<Output = ()> + Send + use<> {
        let latest = self.latest.lock().get(&ino).cloned();
        async move {
            if let Some(latest) = latest {
                let _ = latest.await;
            }
        }
    }

    /// Waits until nothing is held.
    pub(crate) async fn wait_for_all(&self) {
        loop {
            let Some(ino) = self.latest.lock().keys().next().copied() else { return };
            self.completion(ino).await;
        }
    }

    /// Runs `work` in the background, and counts it as a held write to `ino`.
    pub(crate) fn hold(
        self: &Arc<Self>,
        world: &World,
        ino: Ino,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (running, completion) = oneshot::channel::<()>();
        let (this, completion) = (Arc::clone(self), completion.shared());
        let earlier = self.latest.lock().insert(ino, completion.clone());
        world.spawn("held write", async move {
            work.await;
            if let Some(earlier) = earlier {
                let _ = earlier.await;
            }
            let mut latest = this.latest.lock();
            if latest.get(&ino).is_some_and(|it| it.ptr_eq(&completion)) {
                latest.remove(&ino);
            }
            drop((latest, running));
        });
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use fuse::Ino;
    use world::testing::simulate;

    use super::HeldWrites;

    #[test]
    fn completion_includes_slower_earlier_writes() {
        simulate(|world| async move {
            let (held, started) = (Arc::new(HeldWrites::default()), world.clock.now());
            for seconds in [5, 1] {
                held.hold(&world, Ino(7), world.clock.sleep(Duration::from_secs(seconds)));
            }
            held.completion(Ino(8)).await;
            assert!(held.contains(Ino(7)));
            held.completion(Ino(7)).await;
            assert!(world.clock.now().since(started) >= Duration::from_secs(5));
            assert!(!held.contains(Ino(7)));
        });
    }
}
