//! The operating system interface: clock, sockets, files, tasks and randomness.
//!
//! Daemons reach the operating system only through a [`World`]. A simulation can therefore
//! substitute its own, and decide the time, which packet is lost and which sector is torn.
//!
//! This crate contains no protocol or file-system logic.

pub mod background;
pub mod buffer;
pub mod bug;
pub mod clock;
pub mod disk;
pub mod fuzz;
pub mod hex;
pub mod mount_table;
pub mod net;
pub mod notes;
pub mod process;
pub mod procfs;
pub mod rng;
pub mod shell;
pub mod task;
pub mod testing;
pub mod watch;

mod backoff;
mod budget;
mod compiled;
mod real;
mod recovery;
mod result_channel;
mod test_switches;
mod until;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::result_channel::with_result_channel;

pub use backoff::Backoff;
pub use budget::Budget;
pub use bug::is_seeded;
pub use clock::{Clock, Elapsed, Time, Wall};
pub use compiled::Compiled;
pub use disk::{Disk, File, FileKind, Metadata, OpenMode};
pub use macros::compile_once;
pub use net::{Address, AddressError, Listener, Net, Stream};
pub use process::{Exit, Process, Spawn, UserIds};
pub use real::{
    descriptors::raise_descriptor_limit,
    heap,
    resolve::resolve,
    user::{find_user, peer_groups},
};
pub use real::{
    known_hosts::keep_known_hosts_in,
    used_files::UsedFiles,
    user::{group_name, user_name},
};
pub use recovery::make_durable;
pub use rng::Rng;
pub use task::{Task, Tasks};
pub use test_switches::{disable_test_switches, test_switch};
pub use until::Until;

/// The handles through which a daemon uses the operating system. Cheap to clone.
#[derive(Clone)]
pub struct World {
    /// Monotonic and wall time, timers.
    pub clock: Arc<dyn Clock>,
    /// Listening and connecting.
    pub net: Arc<dyn Net>,
    /// Files and directories; every call blocks, so call it from [`Tasks::blocking`] or a thread.
    pub disk: Arc<dyn Disk>,
    /// Tasks, blocking work and threads.
    pub tasks: Arc<dyn Tasks>,
    /// The random number generator; see [`World::rng`].
    pub dice: Arc<dyn Rng>,
}

impl World {
    /// Returns the real operating system. Must be called inside a tokio runtime, on which tasks are
    /// then spawned.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(real::clock::RealClock),
            net: Arc::new(real::net::RealNet::default()),
            disk: Arc::new(real::disk::RealDisk::default()),
            tasks: Arc::new(real::task::RealTasks::current()),
            dice: Arc::new(real::rng::RealRng),
        }
    }

    /// Returns the random number generator.
    #[must_use]
    pub fn rng(&self) -> &dyn Rng {
        &*self.dice
    }

    /// The same world, except that only the owner can access the files and directories that its
    /// disk creates.
    #[must_use]
    pub fn with_private_files(&self) -> Self {
        let disk = self.disk.private().unwrap_or_else(|| Arc::clone(&self.disk));
        Self { disk, ..self.clone() }
    }

    /// Runs `future` with a deadline.
    ///
    /// # Errors
    /// [`Elapsed`] if the deadline passes first. The future is then dropped.
    pub fn until<F: Future>(&self, deadline: Time, future: F) -> Until<'_, F> {
        Until::new(&*self.clock, deadline, future)
    }

    /// Marks a place with a narrow race, where a simulation may inject a delay. Does nothing in
    /// production.
    pub async fn fault_point(&self, point: &'static str) {
        if let Some(time) = self.rng().fault_delay(point) {
            self.clock.sleep(time).await;
        }
    }

    /// Runs blocking `work` on a blocking thread and waits for its result.
    ///
    /// # Panics
    /// If `work` panics.
    pub async fn blocking<T, F>(&self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (work, done) = with_result_channel(work);
        self.tasks.blocking(work);
        done.await
    }

    /// Runs blocking `work` that may crash, with [`Tasks::run_user_code`], and waits for its
    /// result.
    ///
    /// # Errors
    /// The name of the signal, if the work crashed.
    ///
    /// # Panics
    /// If `work` panics, or its thread cannot be started.
    pub async fn run_user_code<T, F>(&self, work: F) -> Result<T, &'static str>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (work, done) = with_result_channel(work);
        let crashed = self.tasks.run_user_code(work);
        futures_util::pin_mut!(done);
        match futures_util::future::select(done, crashed).await {
            futures_util::future::Either::Left((result, _)) => Ok(result),
            futures_util::future::Either::Right((signal, _)) => Err(signal),
        }
    }

    /// Runs the future from `make` on a dedicated thread and scheduler, so that busy tasks
    /// elsewhere cannot delay it. `make` gets a world whose tasks and sockets use that scheduler.
    pub fn spawn_dedicated<F, R>(&self, name: &'static str, make: F)
    where
        F: FnOnce(Self) -> R + Send + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        let world = self.clone();
        let work = move |tasks: Option<Arc<dyn Tasks>>| -> BoxFuture<'static, ()> {
            let tasks = tasks.unwrap_or_else(|| world.tasks.clone());
            Box::pin(make(Self { tasks, ..world }))
        };
        self.tasks.spawn_dedicated(name, Box::new(work));
    }

    /// Spawns `future` as a task named `name`.
    pub fn spawn<F>(&self, name: &'static str, future: F) -> Task
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn(name, Box::pin(future))
    }

    /// The same world, for the files of a node: what root creates there belongs to the directory's owner.
    #[must_use]
    pub fn keeping_owners(&self) -> Self {
        let disk = self.disk.keeping_owners().unwrap_or_else(|| Arc::clone(&self.disk));
        Self { disk, ..self.clone() }
    }
}
