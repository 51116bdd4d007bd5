//! `plumeria volume export`: serves a raw volume over NBD.

use std::{os::unix::fs::MetadataExt as _, path::Path, sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client as BlockClient, ClientConfig},
    ids::Volume,
};
use client::{
    OutagePolicy, VolumeRef,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::Locks as _;
use nbd::{Access, Device, OtherWriter};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use runtime::{
    export::{lock_for_export, pause_for_snapshots},
    parent, session,
    signals::Shutdown,
    writer_lock::WriterLock,
};
use rustix::{fs::Mode, process::umask};
use world::{Address, Listener, World};

use super::replacement::Watch;
use crate::{
    args::volume::Export,
    output::{self, Output},
};

/// The bytes of a socket's path that are escaped in a URI.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
/// How long a stopping export tries to flush.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(
    world: &World,
    request: &Export,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&request.cluster)?.on_volume(Some(&request.name));
    let connector = session::tool_connector(world, &client, "export", timeout).await?;
    let volume = connector.volume();
    let size = volume.size.filter(|size| *size <= nbd::MAX_SIZE).ok_or_else(|| {
        let message = format!("volume {} is a file system, not a raw disk: mount it", volume.name);
        Failure::new(Kind::Failed, message)
    })?;
    let services = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services;
    let export = Exporter { world, services: &services, request, volume, size, output };
    if let Some(name) = &request.snapshot {
        let catalog = connector.catalog().await?;
        let snapshot = client::find_snapshot(&catalog, volume.handle, name)?;
        return export.serve(&export.open(snapshot.handle, None).await?, None).await;
    }
    if request.read_only {
        let device = export.open(volume.handle, None).await?;
        connector.require_not_restoring().await?;
        return export.serve(&device, None).await;
    }
    connector.require_not_restoring().await?;
    let lock = lock_for_export(world, &client, &connector, timeout).await?;
    // A restore may have begun, and died, while the lock was awaited.
    if let Err(error) = connector.require_not_restoring().await {
        lock.release(world, timeout).await;
        return Err(error.into());
    }
    lock.clerk.outlast_outages(OutagePolicy::default().retention);
    let device = export.open(volume.handle, Some(&lock)).await?;
    let served = export.serve(&device, Some(&lock)).await;
    // After a failed flush the lock stays, so that the session is fenced before the next writer.
    let cannot_flush = || "cannot flush the volume; unflushed writes may be lost".to_owned();
    let closed = world.until(world.clock.now() + CLOSE_TIMEOUT, device.close()).await;
    let closed = closed.or_fail(Kind::Failed, cannot_flush);
    let closed = closed.and_then(|closed| closed.or_fail(Kind::Failed, cannot_flush));
    if closed.is_ok() {
        lock.release(world, timeout).await;
    }
    served?;
    closed
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    path.symlink_metadata().ok().map(|found| (found.dev(), found.ino()))
}

struct Exporter<'a> {
    world: &'a World,
    services: &'a client::Cluster,
    request: &'a Export,
    volume: &'a VolumeRef,
    size: u64,
    output: Output,
}

impl Exporter<'_> {
    /// Opens `view`, which is the volume or one of its snapshots. Without a lock it is read-only.
    async fn open(&self, view: Volume, lock: Option<&WriterLock>) -> Outcome<Device> {
        let Self { world, services, volume, .. } = self;
        let fence = lock.map_or_else(Fence::default, |lock| Fence(lock.clerk.session().0));
        let config = ClientConfig { volume: view, ..ClientConfig::new(fence) };
        let opened_by = world.clock.now() + config.deadline;
        let config = ClientConfig { deadline: OutagePolicy::DEFAULT_TIMEOUT, ..config };
        let open = client::open_volume(world, &services.map, &services.block_servers, config);
        let blocks = world.until(opened_by, open).await;
        let blocks: Arc<BlockClient> =
            blocks.or_fail(Kind::Unreachable, || "cannot open the volume".into())??;
        let disk: Arc<dyn VirtualDisk> = blocks.clone();
        let (disk, access) = match lock {
            Some(lock) => (pause_for_snapshots(world, lock, disk), Access::ReadWrite),
            None => (disk, Access::ReadOnly),
        };
        let device = Device::new(world, Arc::clone(&disk), (&volume.name, self.size), access);
        if lock.is_some() || view != volume.handle {
            return Ok(device.report_holes(blocks, OtherWriter::Excluded));
        }
        let watch = Watch::start(world, &services.map, disk, view).await;
        let watch = watch.or_fail(Kind::Unreachable, || "cannot read the volume".into())?;
        let device = device.fail_after_replacement(Box::new(watch));
        Ok(device.report_holes(blocks, OtherWriter::Possible))
    }

    /// Serves clients until a signal arrives or `lock` expires.
    async fn serve(&self, device: &Device, lock: Option<&WriterLock>) -> Outcome {
        let mut shutdown = Shutdown::listen()?;
        let listener = self.listen().await?;
        let socket = match listener.address() {
            Address::Unix(path) => inode(&path).map(|created| (path, created)),
            _ => None,
        };
        self.announce(&listener.address(), lock.is_none());
        parent::report_ready();
        let expired = async {
            match lock {
                Some(lock) => lock.expired().await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            () = nbd::serve(&*listener, device) => Ok(()),
            () = shutdown.requested() => Ok(()),
            () = expired => Err(Failure::new(
                Kind::Failed,
                "the export lost its lease, and another writer may have taken over; unflushed \
                 writes may be lost",
            )),
        };
        // Another file may have taken the socket's place.
        if let Some((path, created)) = socket
            && inode(&path) == Some(created)
        {
            // The next export replaces a socket that is left behind.
            let _ = std::fs::remove_file(path);
        }
        result
    }

    /// Only the owner can connect to a Unix socket, from the moment at which it exists.
    async fn listen(&self) -> Outcome<Box<dyn Listener>> {
        let default = || Address::Unix(format!("{}.sock", self.volume.name).into());
        let address = self.request.listen.clone().unwrap_or_else(default);
        let mask = umask(Mode::RWXG | Mode::RWXO);
        let listener = self.world.net.listen(&address).await;
        umask(mask);
        listener.or_fail(Kind::Failed, || format!("cannot listen on {address}"))
    }

    fn announce(&self, address: &Address, is_read_only: bool) {
        let (name, size) = (&self.volume.name, self.size);
        let uri = match address {
            Address::Unix(path) => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                let path = percent_encode(path.as_os_str().as_encoded_bytes(), ESCAPED);
                format!("nbd+unix:///{name}?socket={path}")
            }
            address => format!("nbd://{address}/{name}"),
        };
        self.output.json(&serde_json::json!({
            "name": name,
            "size_bytes": size,
            "read_only": is_read_only,
            "uri": uri,
        }));
        let access = if is_read_only { "read-only" } else { "writable" };
        self.output.line(&format!("serving {name} ({}, {access}) at {uri}", output::bytes(size)));
    }
}
