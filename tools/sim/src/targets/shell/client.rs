//! A client host. It acquires and releases locks, opening a new session whenever one is lost. After
//! healing it must acquire every lock once.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use lockservice::{
    Clerk, Held, Locks as _, Mode, Name, RecoverError, Recoverer, Remote, Router, Service,
    SessionId, Span,
    clerk::{self, NoopHolder},
    message::Kind,
};
use parking_lot::Mutex;
use wire::{Identity, NodeId, Role};
use world::{Address, World};

use super::{CLUSTER, PORT, SERVER, Shared, host};
use crate::runtime::rng::Rng;

/// The number of contended locks.
const NAMES: u64 = 6;

/// A recoverer for clients that have no journal.
struct NoopRecoverer;

#[async_trait]
impl Recoverer for NoopRecoverer {
    async fn recover(&self, _: SessionId, _: Vec<Held>) -> Result<(), RecoverError> {
        Ok(())
    }
}

pub(super) async fn run(number: u64, mut rng: Rng, shared: Arc<Mutex<Shared>>) -> turmoil::Result {
    let world = host::world(rng.fork());
    let me = Identity::new(CLUSTER, NodeId(number), Role::Mount);
    let address = Address::Tcp((turmoil::lookup(SERVER), PORT).into());
    let remote: Arc<dyn Service> = Remote::new(&world, me, &address);
    let service = Router::new(world.clone(), vec![(1, remote)]);
    loop {
        let config = clerk::Config {
            owner: format!("client {number}"),
            host: String::new(),
            kind: Kind::Mount,
            replace: true,
            patience: None,
        };
        let Ok(clerk) = Clerk::open(world.clone(), Arc::clone(&service) as _, config).await else {
            shared.lock().count("sessions that could not be opened");
            world.clock.sleep(Duration::from_millis(100)).await;
            continue;
        };
        clerk.attach(Arc::new(NoopHolder), Some(Arc::new(NoopRecoverer)));
        shared.lock().count("sessions");
        shared.lock().clerks.insert(number, Arc::clone(&clerk));
        let used = work(&world, &clerk, &mut rng, &shared).await;
        let closed = if used.is_ok() { clerk.close().await } else { used };
        shared.lock().clerks.remove(&number);
        match closed {
            Ok(()) => return Ok(()),
            Err(error) => {
                let line = || format!("client {number}: {error}");
                shared.lock().trace.log_at(world.clock.now().as_duration(), line);
                shared.lock().count("sessions that were lost");
            }
        }
    }
}

/// Uses random locks until the faults are healed, then acquires each lock once.
async fn work(
    world: &World,
    clerk: &Clerk,
    rng: &mut Rng,
    shared: &Mutex<Shared>,
) -> Result<(), lockservice::Error> {
    while !shared.lock().healed {
        let from = rng.between(0, NAMES);
        let need = Span::one(Name(from));
        let wish = Span::new(Name(from), Name(rng.between(from + 1, NAMES + 1))).unwrap_or(need);
        let mode = if rng.chance(50) { Mode::Exclusive } else { Mode::Shared };
        let pin = clerk.acquire(need, wish, mode).await?;
        shared.lock().count("locks that were used");
        world.clock.sleep(rng.millis(0, 60)).await;
        drop(pin);
        world.clock.sleep(rng.millis(0, 200)).await;
    }
    for name in 0..NAMES {
        let need = Span::one(Name(name));
        drop(clerk.acquire(need, need, Mode::Exclusive).await?);
    }
    Ok(())
}
