//! One command's access to the objects of a repository, with faults.

use std::{ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use backup::testing::{Backend, MemoryStorage, Object};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use world::{Time, World};

use crate::runtime::rng::Rng;

/// The longest stall. A lock without heartbeats lasts ten minutes.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(40 * 60);
const MAX_LATENCY_MILLIS: u64 = 1000;
/// The share of the requests that meet a fault, in tenths of a percent.
const FAULT_RATE: u64 = 8;
/// The same for the requests that change which manifests count.
const MANIFEST_FAULT_RATE: u64 = 50;
/// The same for writing each of the two objects of a backup's manifest.
const BACKUP_FAULT_RATE: u64 = 200;
const FAILED: &str = "the storage does not answer";

#[derive(Clone)]
pub(super) struct FaultyStorage {
    world: World,
    objects: Arc<MemoryStorage>,
    state: Arc<Mutex<State>>,
}

struct State {
    rng: Rng,
    /// All requests wait until then, the heartbeats too.
    stalled_until: Time,
    /// No further request arrives: the command was killed, or has lost its network.
    is_cut_off: bool,
    is_full: bool,
}

/// What happens to a request.
struct Delivery {
    arrival: Time,
    /// The caller gets an error at once, although the request arrives.
    fails_early: bool,
}

impl FaultyStorage {
    pub(super) fn new(world: &World, objects: &Arc<MemoryStorage>, rng: Rng) -> Self {
        let state =
            State { rng, stalled_until: Time::default(), is_cut_off: false, is_full: false };
        Self { world: world.clone(), objects: objects.clone(), state: Arc::new(Mutex::new(state)) }
    }

    fn plan(&self, fault_rate: u64) -> Result<Delivery, String> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.is_cut_off {
            return Err(FAILED.to_owned());
        }
        let start = self.world.clock.now().max(state.stalled_until);
        let mut arrival = start + state.rng.millis(0, MAX_LATENCY_MILLIS);
        if state.rng.between(0, 1000) >= fault_rate {
            return Ok(Delivery { arrival, fails_early: false });
        }
        let late = self.world.clock.now() + state.rng.millis(0, MAX_DELAY.as_millis() as u64);
        let kind = state.rng.between(0, 10);
        match kind {
            0 => state.is_cut_off = true,
            1 => state.is_full = true,
            2..4 => (arrival, state.is_cut_off) = (late, true),
            4..6 => arrival = late,
            _ => (arrival, state.stalled_until) = (late.max(start), late.max(start)),
        }
        Ok(Delivery { arrival, fails_early: (2..6).contains(&kind) })
    }

    /// Waits until a request that changes nothing arrives.
    async fn admit_read(&self) -> Result<(), String> {
        let Delivery { arrival, fails_early: false } = self.plan(FAULT_RATE)? else {
            return Err(FAILED.to_owned());
        };
        self.world.clock.sleep_until(arrival).await;
        Ok(())
    }

    /// Writes an object, or without `bytes` deletes it.
    async fn change(&self, name: &str, bytes: Option<Bytes>) -> Result<(), String> {
        let delivery = self.plan(match name.trim_start_matches("spares/").split('/').next() {
            Some("packs" | "locks") => FAULT_RATE,
            Some("backups") if bytes.is_some() => BACKUP_FAULT_RATE,
            _ => MANIFEST_FAULT_RATE,
        })?;
        if self.state.lock().is_full && bytes.as_ref().is_some_and(|bytes| !bytes.is_empty()) {
            return Err("the storage is full".to_owned());
        }
        let (clock, objects) = (Arc::clone(&self.world.clock), Arc::clone(&self.objects));
        let (name, Delivery { arrival, fails_early }) = (name.to_owned(), delivery);
        let request = async move {
            clock.sleep_until(arrival).await;
            match bytes {
                Some(bytes) => objects.put(&name, bytes).await,
                None => objects.delete(&name).await,
            }
        };
        if !fails_early {
            return request.await;
        }
        self.world.spawn("late request", async move { drop(request.await) });
        Err(FAILED.to_owned())
    }

    /// An object that is written or deleted during a listing may be missing from it.
    async fn list_slowly(self, folder: &'static str) -> Result<Vec<Object>, String> {
        let before: Vec<Object> = self.objects.list(folder).try_collect().await?;
        self.admit_read().await?;
        let after: Vec<Object> = self.objects.list(folder).try_collect().await?;
        let has = |list: &[Object], object: &Object| list.iter().any(|it| it.name == object.name);
        let rng = &mut self.state.lock().rng;
        let mut listed = before.clone();
        listed.retain(|object| has(&after, object) || rng.chance(50));
        listed.extend(after.into_iter().filter(|object| !has(&before, object) && rng.chance(50)));
        Ok(listed)
    }
}

#[async_trait]
impl Backend for FaultyStorage {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        self.change(name, Some(bytes)).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        self.admit_read().await?;
        self.objects.get(name, range).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        self.change(name, None).await
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let listed = stream::once(self.clone().list_slowly(folder));
        listed.map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }
}
