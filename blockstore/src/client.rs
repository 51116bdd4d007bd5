//! The client of the virtual disk.
//!
//! The client splits requests by chunk and group, sends mutations to the heads of chains, and
//! retries until they are answered. Unflushed mutations are retained, and replayed if a chain may
//! have lost them.

mod conditional;
mod detach;
mod flush;
mod group_state;
mod map_cache;
mod read;
mod routing;
mod send;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::future::{Either, join_all, select};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use world::{Address, Task, Time, World};

use self::{
    detach::Driven,
    group_state::{Content, Lane, Lanes, Part},
    map_cache::Charts,
    send::Outcome,
};
use crate::{
    disk::{
        Durability, Fence, Offset, PAGE, SECTOR, Space, SpaceRequest, Traffic, VirtualDisk,
        check_range,
    },
    error::Error,
    ids::{BlockVersion, ChainVersion, ServerId, Volume},
    map::{MAIN, MapClient, MapError, ServerState},
    protocol::{
        link::Chain,
        message::{Dial, Freshness, Service, Writer},
    },
};

/// Duration of one long poll for changes of the volume map.
const POLL: Duration = Duration::from_secs(20);
/// The initial delay before a retry.
const PAUSE: Duration = Duration::from_millis(5);
/// The longest delay before a retry.
const LONG_PAUSE: Duration = Duration::from_millis(200);
/// Timeout for fetching the current map view.
const SOON: Duration = Duration::from_secs(2);

/// The configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The volume.
    pub volume: Volume,
    /// The session that the client writes for.
    pub session: Fence,
    /// How long a request waits before it fails with [`Error::Stalled`]. Should exceed a server's
    /// lease plus its restart time, so that a crash only delays requests.
    pub deadline: Duration,
    /// The maximum size of one request in bytes. I/O is split at multiples of this size.
    pub piece: u64,
    /// Limit on retained unflushed bytes. Above it, a write flushes first.
    pub unflushed: u64,
    /// The client's host. Reads prefer replicas on this host.
    pub near: Option<String>,
}

impl ClientConfig {
    /// The default configuration for `session` on the main volume.
    #[must_use]
    pub fn new(session: Fence) -> Self {
        Self {
            volume: MAIN,
            session,
            deadline: Duration::from_secs(60),
            piece: 1 << 20,
            unflushed: 512 << 20,
            near: None,
        }
    }
}

/// The virtual disk of a cluster, opened for one session.
pub struct Client {
    inner: Arc<Inner>,
    watch: Task,
}

/// A server's address, and the handle dialled for that address.
type Line = (Address, Arc<dyn Service>);

/// The state shared by a client's requests, which may outlive the [`Client`].
struct Inner {
    world: World,
    map: MapClient,
    dial: Arc<dyn Dial>,
    config: ClientConfig,
    /// The identity under which mutations are deduplicated.
    writer: Writer,
    charts: Charts,
    /// Notified when a server reports a newer chain version than the cached view has. The map is
    /// then queried again, because the long poll may be lost.
    outdated: Arc<Notify>,
    /// The state of each group; replaced when the groups are split.
    lanes: RwLock<Arc<Lanes>>,
    services: Mutex<BTreeMap<ServerId, Line>>,
    /// Slow or unresponsive servers. Reads try each of them last until the given time.
    shunned: Mutex<BTreeMap<ServerId, Time>>,
    /// Bytes retained for replay, over all groups.
    kept: AtomicU64,
    /// A server reported that this session is fenced.
    fenced: AtomicBool,
    /// The [`Client`] was dropped, so retries stop.
    closed: AtomicBool,
    counts: Counts,
}

/// The options of a mutation.
#[derive(Clone, Copy, Default)]
struct Terms {
    /// The mutation must be durable before it is acknowledged.
    durable: bool,
    /// Apply the mutation only if the block has this version.
    seen: Option<BlockVersion>,
}

#[derive(Default)]
struct Counts {
    reads: AtomicU64,
    read_bytes: AtomicU64,
    writes: AtomicU64,
    written_bytes: AtomicU64,
    flushes: AtomicU64,
    discards: AtomicU64,
}

fn count(counter: &AtomicU64, add: u64) {
    counter.fetch_add(add, Ordering::Relaxed);
}

impl Client {
    /// Opens the disk by fetching the volume map.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no coordinator answered before the configured deadline.
    pub async fn open(
        world: &World,
        map: MapClient,
        dial: Arc<dyn Dial>,
        config: ClientConfig,
    ) -> Result<Arc<Self>, Error> {
        let deadline = world.clock.now() + config.deadline;
        let Ok(Some(chart)) = map.view(0, deadline).await else { return Err(Error::Unreachable) };
        let inner = Arc::new(Inner {
            world: world.clone(),
            map,
            dial,
            writer: Writer { session: config.session, client: world.dice.roll() },
            lanes: RwLock::new(Arc::new(Lanes::new(chart.bits))),
            config,
            charts: Charts::new(chart),
            outdated: Arc::default(),
            services: Mutex::default(),
            shunned: Mutex::default(),
            kept: AtomicU64::new(0),
            fenced: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            counts: Counts::default(),
        });
        let watch = world.spawn("volume map watch", watch_chart(Arc::downgrade(&inner)));
        Ok(Arc::new(Self { inner, watch }))
    }

    /// Like [`VirtualDisk::read`], with a choice of consistency. A weak read contacts one replica,
    /// even one whose lease has recently ended, and does not wait for a replay.
    ///
    /// # Errors
    /// Those of [`VirtualDisk::read`].
    pub async fn read_with(
        &self,
        at: Offset,
        length: u64,
        freshness: Freshness,
    ) -> Result<Bytes, Error> {
        check_range(at, length, SECTOR)?;
        let inner = &self.inner;
        let deadline = inner.deadline();
        let read = |(offset, length): (u64, u64)| {
            inner.patiently(offset, deadline, inner.fetch(offset, length, freshness))
        };
        let zeros = |length: u64| BytesMut::zeroed(length as usize).freeze();
        let pieces: Vec<(u64, u64)> = cut(at.0, length, inner.config.piece).collect();
        if let [piece] = pieces[..] {
            let bytes = read(piece).await?;
            return Ok(if bytes.is_empty() { zeros(length) } else { bytes });
        }
        let results = join_all(pieces.iter().copied().map(read)).await;
        let mut bytes = BytesMut::with_capacity(length as usize);
        for ((_, length), result) in pieces.into_iter().zip(results) {
            let piece = result?;
            if piece.is_empty() {
                bytes.resize(bytes.len() + length as usize, 0);
            } else {
                bytes.extend_from_slice(&piece);
            }
        }
        Ok(bytes.freeze())
    }

    /// Bytes that were written and not flushed yet.
    #[must_use]
    pub fn unflushed(&self) -> u64 {
        self.inner.kept.load(Ordering::Relaxed)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.inner.closed.store(true, Ordering::Relaxed);
        self.watch.abort();
    }
}

/// Keeps the cached map view current until the client is dropped.
async fn watch_chart(client: Weak<Inner>) {
    while let Some(inner) = client.upgrade() {
        let (world, map) = (inner.world.clone(), inner.map.clone());
        let known = inner.charts.newest().version;
        let outdated = Arc::clone(&inner.outdated);
        drop(inner);
        let began = world.clock.now();
        let told = async {
            outdated.notified().await;
            // Rate-limits map queries, however many servers report a newer version.
            world.clock.sleep_until(began + LONG_PAUSE).await;
        };
        let ask = map.view(known, began + POLL);
        futures_util::pin_mut!(told, ask);
        let news = match select(ask, told).await {
            Either::Left((news, _)) => news,
            // The polled coordinator may be frozen, whereas a request for any version is answered
            // immediately.
            Either::Right(_) => map.view(0, world.clock.now() + SOON).await,
        };
        match news {
            Ok(Some(chart)) => {
                let Some(inner) = client.upgrade() else { return };
                inner.take_chart(chart).await;
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot poll the volume map; retrying");
                world.clock.sleep(LONG_PAUSE).await;
            }
        }
    }
}

/// Converts a failed map request into an error of the disk.
#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn unanswered(error: MapError) -> Error {
    match error {
        MapError::Refused(_) => Error::Invalid("refused by the volume map"),
        _ => Error::Unreachable,
    }
}

/// Splits a range at the multiples of `unit`, which must divide the chunk size.
fn cut(at: u64, length: u64, unit: u64) -> impl Iterator<Item = (u64, u64)> {
    let end = at + length;
    let mut start = at;
    std::iter::from_fn(move || {
        if start >= end {
            return None;
        }
        let next = (start / unit * unit).saturating_add(unit).min(end);
        let piece = (start, next - start);
        start = next;
        Some(piece)
    })
}

/// Concatenates buffers; a single buffer is not copied.
fn whole(mut data: Vec<Bytes>, length: u64) -> Bytes {
    if data.len() == 1 {
        return data.pop().unwrap_or_default();
    }
    let mut bytes = BytesMut::with_capacity(length as usize);
    for piece in data {
        bytes.extend_from_slice(&piece);
    }
    bytes.freeze()
}

impl Inner {
    /// Refreshes the map view if a server reported a newer version of the group's chain.
    fn heard(&self, lane: &Lane, version: ChainVersion) {
        if self.chain(lane).is_some_and(|chain| chain.version < version) {
            self.outdated.notify_one();
        }
    }

    fn deadline(&self) -> Time {
        self.world.clock.now() + self.config.deadline
    }

    /// Returns the cached handle of a server, dialling again if its address changed.
    fn service(&self, server: ServerId, address: &Address) -> Arc<dyn Service> {
        let mut services = self.services.lock();
        if let Some((known, service)) = services.get(&server)
            && known == address
        {
            return Arc::clone(service);
        }
        let service = self.dial.dial(server, address);
        services.insert(server, (address.clone(), Arc::clone(&service)));
        service
    }

    /// Waits before a retry, with exponential backoff. A new map view ends the wait.
    async fn pause(&self, tries: u32) {
        let for_long = (PAUSE * (1 << tries.min(8))).min(LONG_PAUSE);
        let moved = self.charts.moved();
        futures_util::pin_mut!(moved);
        select(moved, self.world.clock.sleep(for_long)).await;
    }

    /// Builds the error for a request that timed out, naming the servers that most likely blocked
    /// it.
    async fn stalled(&self, lane: &Lane) -> Error {
        let trouble = lane.memory.lock().trouble;
        let chain = self.chain(lane);
        let soon = self.world.clock.now() + Duration::from_secs(1);
        let servers = match self.map.servers(soon).await {
            Ok(servers) => servers,
            Err(_) if trouble.is_none() => return Error::Unreachable,
            Err(_) => Vec::new(),
        };
        let concerns = |server: ServerId| {
            chain.as_ref().is_none_or(|chain| chain.members.iter().any(|m| m.server == server))
        };
        let down: Vec<String> = servers
            .iter()
            .filter(|info| {
                let silent = ServerState::Suspect;
                matches!(info.state, ServerState::Down | ServerState::Expected)
                    || info.state == silent
            })
            .filter(|info| concerns(info.server))
            .map(|info| info.server.to_string())
            .collect();
        let head = chain.and_then(|chain| chain.members.first().map(|member| member.server));
        let server = match (down.is_empty(), trouble.or(head)) {
            (false, _) => down.join(", "),
            (true, Some(server)) => server.to_string(),
            (true, None) => "of the chain".to_owned(),
        };
        Error::Stalled { server }
    }

    /// Awaits `work` until `deadline`. `at` selects the chain that a timeout is attributed to.
    async fn patiently<R>(
        &self,
        at: u64,
        deadline: Time,
        work: impl Future<Output = Result<R, Error>>,
    ) -> Result<R, Error> {
        match self.world.until(deadline, work).await {
            Ok(result) => result,
            Err(_) => Err(self.stalled(&self.lane_at(at)).await),
        }
    }

    /// Sends mutations, each to the head of its group, and waits for all of them.
    async fn mutate(
        self: &Arc<Self>,
        parts: Vec<(Arc<Lane>, Part)>,
        terms: Terms,
    ) -> Result<(), Error> {
        if self.fenced.load(Ordering::Relaxed) {
            return Err(Error::Fenced(self.config.session.0));
        }
        let deadline = self.deadline();
        // A mutation continues after its caller is cancelled or times out.
        let send = |(lane, part): (Arc<Lane>, Part)| {
            let at = part.offset;
            let work = Driven::new(&self.world, Arc::clone(self).send(lane, part, terms));
            self.patiently(at, deadline, work)
        };
        let mut parts = parts.into_iter();
        match (parts.next(), parts.len()) {
            (None, _) => Ok(()),
            (Some(only), 0) => send(only).await,
            (Some(first), _) => {
                let results = join_all(std::iter::once(first).chain(parts).map(send)).await;
                results.into_iter().collect()
            }
        }
    }
}

#[async_trait]
impl VirtualDisk for Client {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.read_with(at, length, Freshness::Strong).await
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(at, length, SECTOR)?;
        let inner = &self.inner;
        if inner.kept.load(Ordering::Relaxed) > inner.config.unflushed {
            inner.flush().await?;
        }
        let bytes = whole(data, length);
        let part = |(offset, length): (u64, u64)| {
            let from = (offset - at.0) as usize;
            let content = Content::Bytes(bytes.slice(from..from + length as usize));
            (inner.lane_at(offset), Part { offset, length, content })
        };
        let parts = cut(at.0, length, inner.config.piece).map(part).collect();
        inner.mutate(parts, Terms { durable: when == Durability::Now, seen: None }).await
    }

    async fn version(&self, at: Offset) -> Result<BlockVersion, Error> {
        self.inner.version(at.0).await
    }

    async fn write_if(
        &self,
        at: Offset,
        data: Vec<Bytes>,
        seen: BlockVersion,
    ) -> Result<(), Error> {
        self.inner.write_if(at, data, seen).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        check_range(at, length, PAGE)?;
        if length == 0 {
            return Ok(());
        }
        let part = Part { offset: at.0, length, content: Content::Nothing };
        let lanes = self.inner.lanes_in(at.0, length);
        let parts = lanes.into_iter().map(|lane| (lane, part.clone())).collect();
        self.inner.mutate(parts, Terms::default()).await
    }

    async fn flush(&self) -> Result<(), Error> {
        self.inner.flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        let inner = &self.inner;
        match inner.map.fence(dead, inner.deadline()).await {
            // Other sessions will now see the dead session's unflushed writes, and no client can
            // replay them.
            Ok(()) => inner.flush_all().await,
            Err(error) => {
                tracing::warn!(session = dead.0, %error, "cannot fence the session yet");
                Err(Error::Unreachable)
            }
        }
    }

    async fn space(&self) -> Result<Space, Error> {
        let inner = &self.inner;
        let servers = inner.map.servers(inner.deadline()).await.map_err(unanswered)?;
        let copies = u64::from(inner.charts.newest().replication.max(1));
        let sum = |of: fn(&Space) -> u64| servers.iter().map(|info| of(&info.space)).sum::<u64>();
        Ok(Space { total: sum(|x| x.total) / copies, free: sum(Space::grantable) / copies })
    }

    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error> {
        let inner = &self.inner;
        let session = inner.config.session;
        inner.map.reserve(session, ask, inner.deadline()).await.map_err(unanswered)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        let chain = self.inner.chain(&self.inner.lane_at(at.0));
        chain.iter().flat_map(Chain::serving).map(|member| member.address.host()).collect()
    }

    fn traffic(&self) -> Traffic {
        let counts = &self.inner.counts;
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic {
            reads: of(&counts.reads),
            read_bytes: of(&counts.read_bytes),
            writes: of(&counts.writes),
            written_bytes: of(&counts.written_bytes),
            flushes: of(&counts.flushes),
            discards: of(&counts.discards),
        }
    }
}
