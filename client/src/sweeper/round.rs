//! One round of the sweeper on one volume. It opens a session only if the volume has orphans,
//! unfinished truncations or dirty segments, and changes the volume only if there is something to free.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
};
use fs::{Fs, InodeNo, dirty_segments, orphans, truncations};
use lockservice::{
    Clerk, Locks, Reports, clerk,
    message::{Kind, SessionRow},
};
use world::watch;

use super::schedule::Task;
use crate::{
    connect::{Connection, Connector},
    error::{Context as _, Error},
};

/// The sessions of all coordinators have this owner, so that a new leader's session replaces that
/// of a dead one.
const OWNER: &str = "orphan sweeper";
/// The time for live mounts to free the orphans that a scan has found in their queues.
const OWNER_DELAY: Duration = Duration::from_secs(1);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The cache of the sweeper's file system, which holds only metadata.
const CACHE_BYTES: u64 = 32 << 20;

const CANNOT_FIND: &str = "cannot look for orphans";
const CANNOT_FREE: &str = "cannot free orphans";

/// What a look at the disk has found, without locks.
#[derive(Default)]
struct Leftovers {
    orphans: Vec<InodeNo>,
    truncated: Vec<InodeNo>,
    has_dirty_segments: bool,
}

/// Frees the closed orphans of `task`, and returns the open ones in ascending order. Gives up if
/// the sender of `running` is dropped before a session is needed.
#[world::compile_once]
pub(super) async fn run(
    mut connector: Connector,
    task: Task,
    mut running: watch::Receiver<()>,
) -> Result<Vec<InodeNo>, Error> {
    OWNER.clone_into(&mut connector.config.session.owner);
    connector.config.session.replace = true;
    let (disk, found) = tokio::select! {
        biased;
        _ = running.changed() => return Err(Error::Refused("the sweeper has stopped".to_owned())),
        found = find_leftovers(&connector, &task) => found?,
    };
    let (mut open, closed) = if found.orphans.is_empty() {
        Default::default()
    } else {
        probe(&connector, &*disk, found.orphans, task == Task::Scan).await?
    };
    if found.has_dirty_segments || !found.truncated.is_empty() || !closed.is_empty() {
        open.extend(free(&connector, &closed, &found.truncated).await?);
        open.sort_unstable();
    }
    Ok(open)
}

/// Opens the disk without a session, and reads what `task` covers.
async fn find_leftovers(
    connector: &Connector,
    task: &Task,
) -> Result<(Arc<Client>, Leftovers), Error> {
    let config = ClientConfig { volume: connector.volume.handle, ..ClientConfig::new(Fence(0)) };
    let disk = connector.open_client(config).await?;
    // The end of the restore's session causes another round.
    if fs::restore::is_unfinished(&*disk).await.or_failed(CANNOT_FIND)? {
        return Ok((disk, Leftovers::default()));
    }
    let (orphans, truncated) = match task {
        Task::Scan => (orphans::list(&*disk).await, truncations::list(&*disk).await),
        Task::Recheck(open) => (orphans::still_listed(&*disk, None, open).await, Ok(Vec::new())),
    };
    let found = Leftovers {
        orphans: orphans.or_failed(CANNOT_FIND)?,
        truncated: truncated.or_failed(CANNOT_FIND)?,
        has_dirty_segments: dirty_segments::need_cleaning(&*disk).await.or_failed(CANNOT_FIND)?,
    };
    Ok((disk, found))
}

/// Divides `listed` into open and closed orphans, and drops those that their mounts have freed.
async fn probe(
    connector: &Connector,
    disk: &dyn VirtualDisk,
    mut listed: Vec<InodeNo>,
    is_first_look: bool,
) -> Result<(Vec<InodeNo>, Vec<InodeNo>), Error> {
    let world = &connector.world;
    let session = clerk::Config { kind: Kind::Tool, ..connector.config.session.clone() };
    let clerk = connector.open_session(session).await?;
    clerk.attach(Arc::new(clerk::NoopHolder), None);
    let locks: &dyn Locks = &*clerk;
    let divide = async move {
        if is_first_look {
            // A busy mount has freed most of what its bitmap on the disk lists, and reused some.
            world.clock.sleep(OWNER_DELAY).await;
            listed = orphans::still_listed(disk, Some(locks), &listed).await?;
        }
        let closed = orphans::closed(world, locks, &listed).await?;
        listed.retain(|ino| closed.binary_search(ino).is_err());
        Ok::<_, fs::Error>((listed, orphans::still_listed(disk, Some(locks), &closed).await?))
    };
    let divided = while_all_renew(connector, &clerk, divide, CANNOT_FIND).await;
    clerk.close().await.or_failed(CANNOT_FIND).and(divided)
}

/// Frees `closed`, finishes the truncations of `truncated` and cleans dirty segments, in a file
/// system of its own. Returns the orphans that have been opened again.
///
/// The session has no recoverer, so a revert evicts it and a repair waits for it.
async fn free(
    connector: &Connector,
    closed: &[InodeNo],
    truncated: &[InodeNo],
) -> Result<Vec<InodeNo>, Error> {
    let (clerk, disk) = connector.open_tool_with(connector.config.session.clone()).await?;
    let disk = connector.hooks.wrap_disk(clerk.session(), disk);
    let config = fs::Config { cache_bytes: CACHE_BYTES, ..fs::Config::default() };
    let fs = Fs::new(connector.world.clone(), disk, clerk.clone(), config);
    fs.disable_loans();
    clerk.attach(connector.hooks.wrap_holder(fs.clone()), None);
    let freed = async {
        fs.start().await?;
        let open = fs.free_orphans(closed).await?;
        fs.finish_truncations(truncated).await?;
        fs.clean_dirty_segments().await.map(|()| open)
    };
    let freed = while_all_renew(connector, &clerk, freed, CANNOT_FREE).await;
    let ended = fs.close().await;
    let connection = Connection::without_hook(fs, clerk);
    if ended.is_ok() {
        // After an eviction, the session is still closing.
        connection.wait_until_failed(&connector.world, EVICTION_TIMEOUT).await;
    }
    connection.abandon();
    let open = freed?;
    ended.or_failed(CANNOT_FREE)?;
    let (volume, files) = (&connector.volume.name, closed.len() - open.len());
    if files > 0 {
        tracing::info!(volume, files, "freed deleted files that their mounts had left");
    }
    Ok(open)
}

/// Runs `work` unless a client of the volume has missed a renewal, and stops it if one does. A wait
/// for that client's locks would end its session, and cleaning up is not worth its unsaved changes.
async fn while_all_renew<T>(
    connector: &Connector,
    clerk: &Clerk,
    work: impl Future<Output = Result<T, fs::Error>>,
    context: &str,
) -> Result<T, Error> {
    let (clock, lease) = (&connector.world.clock, clerk.lease());
    let is_overdue = |row: &SessionRow| {
        row.live
            && row.lease_left < lease / 2
            && row.client.kind == Kind::Mount
            && row.client.profile().namespace() == connector.volume.namespace
    };
    let check = || async {
        let rows =
            connector.cluster.locks.list_sessions(Reports::Omitted, clock.now() + lease).await;
        let rows = rows.or_unreachable("cannot list the sessions")?;
        rows.iter().find(|row| is_overdue(row)).map_or(Ok(()), |row| {
            Err(Error::Refused(format!("session {} does not renew its lease", row.session.0)))
        })
    };
    check().await?;
    let overdue = async {
        loop {
            clock.sleep(lease / 10).await;
            if let Err(error) = check().await {
                return error;
            }
        }
    };
    tokio::select! {
        biased;
        result = work => result.or_failed(context),
        error = overdue => Err(error),
    }
}
