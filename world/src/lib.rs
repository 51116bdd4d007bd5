//! The `world` room: clock, sockets, files, tasks and randomness.
//!
//! It is the only room that touches the operating system on behalf of the daemons. Every daemon
//! takes a [`World`] and reaches time, network, disk and threads through it, so that a simulated
//! world can stand in for the real one and a test can decide what time it is, which packet is
//! lost and which sector is torn.
//!
//! It knows no protocol: no message, no lock, no block, no file-system notion.

pub mod bug;
pub mod clock;
pub mod disk;
pub mod net;
pub mod process;
pub mod rng;
pub mod task;

mod compat;
mod real;
mod until;

use std::sync::Arc;

use futures_util::future::BoxFuture;

pub use bug::is_seeded;
pub use clock::{Clock, Elapsed, Time, Wall};
pub use disk::{Disk, File, FileKind, Metadata, OpenMode};
pub use net::{Address, AddressError, Listener, Net, Stream};
pub use process::{Command, Exit, Process};
pub use real::descriptors::raise_descriptor_limit;
pub use rng::Rng;
pub use task::{Task, Tasks};
pub use until::Until;

#[doc(hidden)]
pub use compat::*;

/// The handles through which a daemon reaches the operating system. Cheap to clone.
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
    /// Random numbers for seeds and identifiers.
    pub dice: Arc<dyn Rng>,
}

impl World {
    /// The operating system itself. Must be called inside a tokio runtime, whose handle the tasks
    /// are spawned on.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(real::clock::RealClock),
            net: Arc::new(real::net::RealNet),
            disk: Arc::new(real::disk::RealDisk { private: false }),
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

    /// Runs `future` until it is ready or `deadline` has come, whichever is first.
    ///
    /// # Errors
    /// [`Elapsed`] if the deadline came first; the future is then dropped.
    pub fn until<F: Future>(&self, deadline: Time, future: F) -> Until<'_, F> {
        Until::new(&*self.clock, deadline, future)
    }

    /// A fault point: between two steps that seldom have anything between them, a simulated world lets time pass here. The real
    /// one never does.
    pub async fn fault_point(&self, point: &'static str) {
        if let Some(time) = self.rng().fault_delay(point) {
            self.clock.sleep(time).await;
        }
    }

    /// Runs blocking `work` on a blocking thread and waits for its result.
    pub async fn blocking<T, F>(&self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (work, done) = told(work);
        self.tasks.blocking(work);
        done.await
    }

    /// The same for work of others ([`Tasks::run_user_code`]).
    ///
    /// # Errors
    /// The name of the signal that struck it.
    pub async fn run_user_code<T, F>(&self, work: F) -> Result<T, &'static str>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (work, done) = told(work);
        let struck = self.tasks.run_user_code(work);
        futures_util::pin_mut!(done);
        match futures_util::future::select(done, struck).await {
            futures_util::future::Either::Left((result, _)) => Ok(result),
            futures_util::future::Either::Right((signal, _)) => Err(signal),
        }
    }

    /// Runs what `make` makes on a thread with a scheduler of its own, where busy tasks elsewhere
    /// cannot delay it. `make` gets a world whose tasks and sockets live there.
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
}

/// Work that tells its result, and the future that is ready when it did.
fn told<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> (Box<dyn FnOnce() + Send>, impl Future<Output = T>) {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let work = Box::new(move || {
        // The receiver is gone when the caller was dropped; then nobody wants the result.
        let _ = sender.send(work());
    });
    let done = async {
        match receiver.await {
            Ok(result) => result,
            // The runtime dropped the work: it is shutting down and this task goes with it.
            Err(_) => std::future::pending().await,
        }
    };
    (work, done)
}
