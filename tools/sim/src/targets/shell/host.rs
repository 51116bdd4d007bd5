//! A [`World`] for a turmoil host: simulated sockets and clock, a seeded RNG, tasks on the host's
//! runtime, and no disk.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use turmoil::net::{TcpListener, TcpStream};
use world::{Address, Clock, Listener, Net, Stream, Task, Tasks, Time, Wall, World};

use crate::runtime::{executor::Unsupported, rng::Rng};

/// The clocks' initial reading. A time of zero would mean "never".
const START: Duration = Duration::from_secs(1);

/// Converts the simulation's elapsed time to a clock reading.
pub(super) fn at(elapsed: Duration) -> Time {
    Time::default() + START + elapsed
}

/// Returns the world of the current host.
pub(super) fn world(rng: Rng) -> World {
    World {
        clock: Arc::new(HostClock),
        net: Arc::new(HostNet),
        disk: Arc::new(Unsupported),
        tasks: Arc::new(HostTasks),
        dice: Arc::new(HostRng(Mutex::new(rng))),
    }
}

struct HostClock;

impl Clock for HostClock {
    fn now(&self) -> Time {
        // Destructors that run after the simulation has ended have no simulated time.
        at(turmoil::sim_elapsed().unwrap_or_default())
    }

    fn wall(&self) -> Wall {
        Wall { seconds: self.now().as_duration().as_secs().cast_signed(), nanos: 0 }
    }

    #[expect(clippy::disallowed_methods, reason = "the timer of a simulated host")]
    fn sleep_until(&self, deadline: Time) -> BoxFuture<'static, ()> {
        const FOREVER: Duration = Duration::from_secs(1 << 20);
        Box::pin(tokio::time::sleep(deadline.since(self.now()).min(FOREVER)))
    }
}

struct HostTasks;

impl Tasks for HostTasks {
    #[expect(clippy::disallowed_methods, reason = "the tasks of a simulated host")]
    fn spawn(&self, _: &'static str, future: BoxFuture<'static, ()>) -> Task {
        let handle = tokio::spawn(future).abort_handle();
        Task::new(Box::new(move || handle.abort()))
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn thread(&self, name: &'static str, _: Box<dyn FnOnce() + Send>) {
        unreachable!("simulated hosts cannot start threads: {name}");
    }
}

struct HostRng(Mutex<Rng>);

impl world::Rng for HostRng {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill(bytes);
    }
}

struct HostNet;

#[async_trait]
impl Net for HostNet {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        let Address::Tcp(socket) = address else { return Err(io::ErrorKind::Unsupported.into()) };
        let listener = TcpListener::bind(*socket).await?;
        Ok(Box::new(HostListener { listener, address: address.clone() }))
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let Address::Tcp(socket) = address else { return Err(io::ErrorKind::Unsupported.into()) };
        Ok(Box::new(TcpStream::connect(*socket).await?))
    }
}

struct HostListener {
    listener: TcpListener,
    address: Address,
}

#[async_trait]
impl Listener for HostListener {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(self.listener.accept().await?.0))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}
