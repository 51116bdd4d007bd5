//! The client of the virtual disk.
//!
//! The client splits requests by chunk and group, sends mutations to the heads of chains, and
//! retries until they are answered. Unflushed mutations are retained, and replayed if a chain may
//! have lost them.

mod changes;
mod conditional;
mod detach;
mod flush;
mod group_state;
mod hedge;
mod journal_store;
mod map_cache;
mod progress;
mod quorum_journal;
mod read;
mod read_queues;
mod routing;
mod send;
mod snapshot_view;
mod sync;
mod window;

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
use world::{Address, Backoff, Task, Time, World, background};

pub use self::changes::ChangeList;
use self::{
    detach::DetachOnDrop,
    group_state::{Content, GroupState, GroupTable, Part},
    hedge::Hedging,
    map_cache::MapCache,
    read_queues::ReadQueues,
    send::Outcome,
    window::Window,
};
use crate::{
    disk::{
        Durability, Fence, Offset, PAGE, SECTOR, Space, SpaceRequest, Traffic, VirtualDisk,
        check_range,
    },
    error::Error,
    flow::{Direction, Flow},
    ids::{BlockVersion, ChainVersion, Group, GroupBits, ServerId, Volume},
    map::{MAIN, MapClient, MapError, ViewUpdate, volume_space},
    protocol::{
        link::Chain,
        message::{Freshness, Writer},
        service::{Dial, Service},
    },
    quorum::JournalStore,
    timing::{DEFAULT_DEADLINE, MAP_FETCH_TIMEOUT, MAP_POLL_TIMEOUT, MAX_BACKOFF},
};

/// The shortest time between two polls. A failure changes the map many times in a row.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), MAX_BACKOFF);

/// The configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The volume.
    pub volume: Volume,
    /// The session that the client writes for.
    pub session: Fence,
    /// How long a request waits before it fails with [`Error::Stalled`], counted from the last
    /// large transfer to or from its chain. Should exceed a server's lease plus
    /// its restart time, so that a crash only delays requests.
    pub deadline: Duration,
    /// The maximum size of one request in bytes. I/O is split at multiples of this size, or of a
    /// smaller one on a slow link.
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
            deadline: DEFAULT_DEADLINE,
            piece: 1 << 20,
            unflushed: 512 << 20,
            near: None,
        }
    }
}

/// The virtual disk of a cluster, opened for one session.
pub struct Client {
    core: Arc<ClientCore>,
    watch: Task,
}

/// A server's address, and the handle dialled for that address.
type DialledServer = (Address, Arc<dyn Service>);

/// The state shared by a client's requests, which may outlive the [`Client`].
struct ClientCore {
    world: World,
    map: MapClient,
    dial: Arc<dyn Dial>,
    config: ClientConfig,
    /// The identity under which mutations are deduplicated.
    writer: Writer,
    map_cache: MapCache,
    /// Notified when a server reports a newer chain version than the cached view has. The map is
    /// then queried again, because the long poll may be lost.
    outdated: Arc<Notify>,
    /// The state of each group; replaced when the groups are split.
    table: RwLock<Arc<GroupTable>>,
    /// The groups that may have unflushed mutations, each with the size of its table. A group is added
    /// and removed while its tracker is locked.
    unflushed: Mutex<BTreeSet<(GroupBits, Group)>>,
    services: Mutex<BTreeMap<ServerId, DialledServer>>,
    /// Slow or unresponsive servers. Reads try each of them last until the given time.
    slow_servers: Mutex<BTreeMap<ServerId, Time>>,
    hedging: Mutex<Hedging>,
    read_queues: ReadQueues,
    /// For reads and for writes.
    windows: [Arc<Window>; 2],
    /// Bytes retained for replay, over all groups.
    retained: AtomicU64,
    /// A server reported that this session is fenced.
    fenced: AtomicBool,
    /// The [`Client`] was dropped, so retries stop.
    closed: AtomicBool,
    /// The reason for the last request that a server refused as invalid.
    last_refusal: Mutex<String>,
    counters: Counters,
}

/// The options of a mutation.
#[derive(Clone, Copy, Default)]
struct MutationOptions {
    /// The mutation must be durable before it is acknowledged.
    durable: bool,
    /// Apply the mutation only if the block has this version.
    condition: Option<BlockVersion>,
}

#[derive(Default)]
struct Counters {
    reads: AtomicU64,
    read_bytes: AtomicU64,
    writes: AtomicU64,
    written_bytes: AtomicU64,
    flushes: AtomicU64,
    discards: AtomicU64,
}

fn increment(counter: &AtomicU64, add: u64) {
    counter.fetch_add(add, Ordering::Relaxed);
}

impl Client {
    /// Opens the disk by fetching the volume map.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no coordinator answered before the configured deadline.
    #[world::compile_once]
    pub async fn open(
        world: &World,
        map: MapClient,
        dial: Arc<dyn Dial>,
        config: ClientConfig,
    ) -> Result<Arc<Self>, Error> {
        let deadline = world.clock.now() + config.deadline;
        let Ok(Some(view)) = map.view(0, deadline).await else { return Err(Error::Unreachable) };
        let mut members = view.chains.iter().flat_map(|chain| &chain.members);
        let is_local = members.all(|member| member.address.is_local());
        let core = Arc::new(ClientCore {
            world: world.clone(),
            map,
            dial,
            writer: Writer { session: config.session, client: world.rng().next_u64() },
            table: RwLock::new(Arc::new(GroupTable::new(view.bits))),
            config,
            map_cache: MapCache::new(view),
            outdated: Arc::default(),
            unflushed: Mutex::default(),
            services: Mutex::default(),
            slow_servers: Mutex::default(),
            hedging: Mutex::default(),
            read_queues: ReadQueues::default(),
            windows: [Window::new(is_local), Window::new(is_local)],
            retained: AtomicU64::new(0),
            fenced: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            last_refusal: Mutex::default(),
            counters: Counters::default(),
        });
        let watch = background::spawn(world, "volume map watch", watch_map(Arc::downgrade(&core)));
        Ok(Arc::new(Self { core, watch }))
    }

    /// Like [`VirtualDisk::read`], with a choice of consistency. A weak read contacts one replica,
    /// even one whose lease has recently ended, and does not wait for a replay.
    ///
    /// # Errors
    /// The same as for [`VirtualDisk::read`].
    pub async fn read_with(
        &self,
        at: Offset,
        length: u64,
        freshness: Freshness,
    ) -> Result<Bytes, Error> {
        self.read_from((self.core.config.volume, freshness), at, length).await
    }

    async fn read_from(
        &self,
        source: read::Source,
        at: Offset,
        length: u64,
    ) -> Result<Bytes, Error> {
        check_range(at, length, SECTOR)?;
        let core = &self.core;
        let deadline = core.deadline();
        let read = |(offset, length): (u64, u64)| {
            core.with_deadline(
                (offset, Direction::Read),
                deadline,
                core.fetch(offset, length, source),
            )
        };
        let zeros = |length: u64| BytesMut::zeroed(length as usize).freeze();
        let pieces: Vec<(u64, u64)> = core.split(Direction::Read, at, length).collect();
        if let [piece] = pieces[..] {
            let bytes = read(piece).await?;
            return Ok(if bytes.is_empty() { zeros(length) } else { bytes });
        }
        let results = join_all(pieces.iter().copied().map(read)).await;
        let parts = pieces.into_iter().zip(results).map(|((_, length), result)| {
            result.map(|bytes| if bytes.is_empty() { zeros(length) } else { bytes })
        });
        Ok(concatenate(parts.collect::<Result<_, _>>()?))
    }

    /// Bytes that were written and not flushed yet.
    #[must_use]
    pub fn unflushed(&self) -> u64 {
        self.core.retained.load(Ordering::Relaxed)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.core.closed.store(true, Ordering::Relaxed);
        self.watch.abort();
    }
}

/// Keeps the cached map view current until the client is dropped.
async fn watch_map(client: Weak<ClientCore>) {
    while let Some(core) = client.upgrade() {
        let (world, map) = (core.world.clone(), core.map.clone());
        let known = core.map_cache.newest().version;
        let outdated = Arc::clone(&core.outdated);
        drop(core);
        let started = world.clock.now();
        let notified = async {
            outdated.notified().await;
            // Rate-limits map queries, however many servers report a newer version.
            world.clock.sleep_until(started + MAX_BACKOFF).await;
        };
        let request = map.poll_view(known, started + MAP_POLL_TIMEOUT);
        futures_util::pin_mut!(notified, request);
        let result = match select(request, notified).await {
            Either::Left((result, _)) => result,
            // The polled coordinator may be frozen.
            Either::Right(_) => {
                fetch_update(&map, known, world.clock.now() + MAP_FETCH_TIMEOUT).await
            }
        };
        background::record(&result);
        match result {
            Ok(Some(update)) => {
                let Some(core) = client.upgrade() else { return };
                core.install_view(update).await;
                drop(core);
                world.clock.sleep_until(started + MIN_POLL_INTERVAL).await;
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot poll the volume map; retrying");
                world.clock.sleep(MAX_BACKOFF).await;
            }
        }
    }
}

/// Fetches the changes after version `known`. If there are none, the cached view may stem from a map
/// that a disaster recovery replaced, so the whole view is fetched.
async fn fetch_update(
    map: &MapClient,
    known: u64,
    deadline: Time,
) -> Result<Option<ViewUpdate>, MapError> {
    match map.fetch_view(known, deadline).await? {
        None => Ok(map.view(0, deadline).await?.map(ViewUpdate::Whole)),
        update => Ok(update),
    }
}

/// Converts a failed map request into an error of the disk.
#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn map_error(error: MapError) -> Error {
    match error {
        MapError::Refused(_) => Error::Invalid("refused by the volume map"),
        _ => Error::Unreachable,
    }
}

/// Splits a range at the multiples of `unit`, which must divide the chunk size.
fn split_range(at: u64, length: u64, unit: u64) -> impl Iterator<Item = (u64, u64)> {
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
fn concatenate(mut data: Vec<Bytes>) -> Bytes {
    if data.len() == 1 {
        return data.pop().unwrap_or_default();
    }
    world::buffer::concatenate(&data)
}

impl ClientCore {
    /// Refreshes the map view if a server reported a newer version of the group's chain.
    fn note_chain_version(&self, state: &GroupState, version: ChainVersion) {
        if self.chain(state).is_some_and(|chain| chain.version < version) {
            self.outdated.notify_one();
        }
    }

    /// Returns the error for a request that `server` refused as invalid. Logs a repeated reason only
    /// once, because one call can send the same request to every group.
    fn invalid_request(&self, server: ServerId, reason: String) -> Error {
        let mut last = self.last_refusal.lock();
        if *last != reason {
            tracing::error!(%server, reason, "block server refused a request");
            *last = reason;
        }
        Error::Invalid("refused by the block server; see the log")
    }

    /// Makes flushes examine the group. The caller holds the lock of its tracker.
    fn mark_unflushed(&self, state: &GroupState) {
        self.unflushed.lock().insert((state.bits, state.group));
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
    async fn backoff(&self, retries: u32) {
        let delay = BACKOFF.after(retries).next_pause(self.world.rng());
        let changed = self.map_cache.changed();
        futures_util::pin_mut!(changed);
        select(changed, self.world.clock.sleep(delay)).await;
    }

    /// Sends mutations, each to the head of its group, and waits for all of them.
    async fn mutate(
        self: &Arc<Self>,
        parts: Vec<(Arc<GroupState>, Part)>,
        options: MutationOptions,
    ) -> Result<(), Error> {
        if self.fenced.load(Ordering::Relaxed) {
            return Err(Error::Fenced(self.config.session.0));
        }
        let deadline = self.deadline();
        // A mutation continues after its caller is cancelled or times out.
        let send = |(state, part): (Arc<GroupState>, Part)| {
            let at = part.offset;
            let work = DetachOnDrop::new(&self.world, Arc::clone(self).send(state, part, options));
            self.with_deadline((at, Direction::Write), deadline, work)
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
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for Client {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.read_with(at, length, Freshness::Strong).await
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(at, length, SECTOR)?;
        let core = &self.core;
        if core.retained.load(Ordering::Relaxed) > core.config.unflushed {
            core.flush().await?;
        }
        let bytes = concatenate(data);
        let part = |(offset, length): (u64, u64)| {
            let from = (offset - at.0) as usize;
            let content = Content::Bytes(bytes.slice(from..from + length as usize));
            (core.group_at(offset), Part { offset, length, content })
        };
        let parts = core.split(Direction::Write, at, length).map(part).collect();
        core.mutate(parts, MutationOptions { durable: when == Durability::Now, condition: None })
            .await
    }

    async fn version(&self, at: Offset) -> Result<BlockVersion, Error> {
        self.core.version(at.0).await
    }

    async fn write_if(
        &self,
        at: Offset,
        data: Vec<Bytes>,
        expected: BlockVersion,
    ) -> Result<(), Error> {
        self.core.write_if(at, data, expected).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        check_range(at, length, PAGE)?;
        if length == 0 {
            return Ok(());
        }
        let part = Part { offset: at.0, length, content: Content::Discard };
        let groups = self.core.groups_in(at.0, length);
        let parts = groups.into_iter().map(|state| (state, part.clone())).collect();
        self.core.mutate(parts, MutationOptions::default()).await
    }

    async fn flush(&self) -> Result<(), Error> {
        self.core.flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        let core = &self.core;
        core.map.fence(dead, core.deadline()).await.map_err(|error| {
            tracing::warn!(session = dead.0, %error, "cannot fence the session yet");
            Error::Unreachable
        })
    }

    async fn space(&self) -> Result<Space, Error> {
        let core = &self.core;
        let servers = core.map.servers(core.deadline()).await.map_err(map_error)?;
        Ok(volume_space(&servers, &core.map_cache.newest()))
    }

    async fn reserve(&self, request: SpaceRequest) -> Result<u64, Error> {
        let core = &self.core;
        let session = core.config.session;
        core.map.reserve(session, request, core.deadline()).await.map_err(map_error)
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        let core = &self.core;
        let catalog = core.map.catalog(core.deadline()).await.map_err(map_error)?;
        Ok(catalog.shares_blocks(core.config.volume))
    }

    async fn own_blocks_near(&self, at: Offset) -> Vec<Offset> {
        let own = self.stored_blocks(at.0 / crate::disk::CHUNK, true).await.unwrap_or_default();
        let blocks = own
            .iter()
            .flat_map(|it| (it.offset..it.offset + it.length).step_by(crate::BLOCK as usize));
        blocks.map(Offset).collect()
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        Some(Arc::new(journal_store::ClusterJournals::new(Arc::clone(&self.core))))
    }

    fn flow(&self, direction: Direction) -> Option<Flow> {
        Some(self.core.window(direction).flow())
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        let chain = self.core.chain(&self.core.group_at(at.0));
        chain.iter().flat_map(Chain::serving).map(|member| member.address.host()).collect()
    }

    fn traffic(&self) -> Traffic {
        let counters = &self.core.counters;
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic {
            reads: of(&counters.reads),
            read_bytes: of(&counters.read_bytes),
            writes: of(&counters.writes),
            written_bytes: of(&counters.written_bytes),
            flushes: of(&counters.flushes),
            discards: of(&counters.discards),
        }
    }
}
