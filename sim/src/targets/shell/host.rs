//! A host of the simulated network as a [`World`]: turmoil's sockets and clock, seeded dice, tasks on the host's own runtime,
//! and no disk. What runs there is not known here.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use turmoil::net::{TcpListener, TcpStream};
use world::{Address, Clock, Listener, Net, Stream, Task, Tasks, Time, Wall, World};

use crate::{runtime::executor::Nowhere, runtime::rng::Dice};

/// Clocks do not begin at zero, which stands for never.
const BEGIN: Duration = Duration::from_secs(1);

/// What clocks show at a time of the simulation.
pub(super) fn at(elapsed: Duration) -> Time {
    Time::default() + BEGIN + elapsed
}

/// The world of the host that runs.
pub(super) fn world(dice: Dice) -> World {
    World {
        clock: Arc::new(HostClock),
        net: Arc::new(HostNet),
        disk: Arc::new(Nowhere),
        tasks: Arc::new(HostTasks),
        dice: Arc::new(Chances(Mutex::new(dice))),
    }
}

struct HostClock;

impl Clock for HostClock {
    fn now(&self) -> Time {
        // Whatever is dropped after the end has no time any more.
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
        unreachable!("no simulated host has a thread of its own: {name}");
    }
}

struct Chances(Mutex<Dice>);

impl world::Dice for Chances {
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
        Ok(Box::new(Sockets { listener, address: address.clone() }))
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let Address::Tcp(socket) = address else { return Err(io::ErrorKind::Unsupported.into()) };
        Ok(Box::new(TcpStream::connect(*socket).await?))
    }
}

struct Sockets {
    listener: TcpListener,
    address: Address,
}

#[async_trait]
impl Listener for Sockets {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(self.listener.accept().await?.0))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}
