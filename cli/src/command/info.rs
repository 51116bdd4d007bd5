//! `plumeria info`: shows where a file is stored, and who holds its lock.

use std::{
    fs::Metadata,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::{CHUNK, map::MapView};
use client::{
    VolumeRef,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::{self, MountEntry},
    remote::Remote,
};
use fs::{ExtentInfo, FileLayout, InodeNo};
use lockservice::message::LockRows;
use runtime::{control, session};
use serde_json::{Value, json};
use server::admin;
use world::World;

use super::locks::{self, Names};
use crate::{
    args::monitor::Info,
    output::{self, Output},
};

/// The number of rows in the table of extents, unless all are asked for.
const MAX_ROWS: usize = 20;

/// The part of an extent that lies in one chunk, and so has one set of replicas.
struct Piece {
    extent: usize,
    place: ExtentInfo,
    /// `None` for a user without the node's key.
    placement: Option<Placement>,
}

/// Where a chunk is stored.
struct Placement {
    group: u32,
    /// The block servers, head first.
    replicas: Vec<u64>,
    is_in_sync: bool,
}

/// What only the coordinators know.
struct ClusterView {
    volume: VolumeRef,
    locks: LockRows,
    names: Names,
    map: MapView,
}

impl ClusterView {
    async fn read(world: &World, client: &Client, timeout: Duration) -> Outcome<Self> {
        let connector = session::tool_connector(world, client, "info", timeout).await?;
        let service = Remote::new(world, client, wire::Role::Tool, 0)?.access(world).services.locks;
        let (locks, names) = locks::list(service, world.clock.now() + timeout).await?;
        let map = admin::map_view(world, client, timeout).await?;
        Ok(Self { volume: connector.volume().clone(), locks, names, map })
    }

    fn placement(&self, address: u64) -> Placement {
        let group = self.map.group_of(self.volume.handle, address);
        let chain = self.map.chain(group);
        Placement {
            group: group.0,
            replicas: chain.iter().flat_map(|it| it.serving()).map(|it| it.server.0).collect(),
            is_in_sync: chain.is_some_and(|chain| chain.equal),
        }
    }

    /// The holders of a file's lock and their modes; `None` if the listing ends before that lock.
    fn holders(&self, ino: InodeNo) -> Option<Vec<(String, &'static str)>> {
        let lock = self.volume.namespace.translate(ino.lock());
        let Some(row) = self.locks.locks.iter().find(|row| row.span.contains(lock)) else {
            return (!self.locks.cut).then(Vec::new);
        };
        let owners = row.owners.iter();
        Some(owners.map(|it| (self.names.client(it.session), locks::mode(it.mode))).collect())
    }
}

pub(crate) async fn run(world: &World, info: &Info, timeout: Duration, output: Output) -> Outcome {
    let (path, mount) = locate(&info.path, timeout)?;
    let client = mount.origin()?.client()?;
    // The locks come first, because looking at the file makes this mount a holder.
    let cluster = match client::tls::lacks_key_access(&client) {
        true => None,
        false => Some(ClusterView::read(world, &client, timeout).await?),
    };
    let (metadata, layout) = inspect(&path, timeout)?;
    let size = if metadata.is_file() { metadata.size() } else { u64::MAX };
    let pieces = pieces(&layout, size, cluster.as_ref());
    let holders = cluster.as_ref().and_then(|cluster| cluster.holders(InodeNo(metadata.ino())));
    output.json(&json!({
        "path": path.to_string_lossy(),
        "inode": metadata.ino(),
        "size": metadata.size(),
        "allocated_bytes": metadata.blocks() * 512,
        "dirty_bytes": layout.dirty_bytes,
        "lock": holders.as_ref().map(|holders| {
            holders.iter().map(|(client, mode)| json!({ "client": client, "mode": mode })).collect::<Value>()
        }),
        "extents": pieces.iter().map(Piece::json).collect::<Value>(),
    }));
    output.heading(&path.to_string_lossy());
    output.line(&format!("inode:  {}", metadata.ino()));
    let [size, allocated, dirty] =
        [metadata.size(), metadata.blocks() * 512, layout.dirty_bytes].map(output::bytes);
    output.line(&format!("size:   {size} ({allocated} allocated, {dirty} not written back yet)"));
    let lock = match cluster {
        Some(_) => describe_holders(holders.as_deref()),
        None => "unknown; run the command as root to see the lock and the block servers".to_owned(),
    };
    output.line(&format!("lock:   {}", output::printable(&lock)));
    let shown = if info.all { pieces.len() } else { pieces.len().min(MAX_ROWS) };
    output.heading("extents");
    output.table(
        &["extent", "offset", "length", "address", "group", "block servers"],
        pieces[..shown].iter().map(Piece::cells).collect(),
    );
    if shown < pieces.len() {
        output.line(&format!("  and {} more; --all shows them", pieces.len() - shown));
    }
    Ok(())
}

/// Returns the absolute path and its mount. Inside a mount, the last
/// component is not resolved, which would take its lock.
fn locate(path: &Path, timeout: Duration) -> Outcome<(PathBuf, MountEntry)> {
    let (shown, owned) = (path.display(), path.to_owned());
    let resolve = move || {
        let absolute = std::path::absolute(&owned)?;
        if let Some((parent, name)) = absolute.parent().zip(absolute.file_name()) {
            let path = parent.canonicalize()?.join(name);
            if mount_table::containing(&path).is_ok_and(|mount| mount.is_some()) {
                return Ok(path);
            }
        }
        absolute.canonicalize()
    };
    let path = control::with_timeout(timeout, resolve).map_err(|_| blocked(path))?;
    let path = path.or_fail(Kind::Usage, || format!("cannot find {shown}"))?;
    let mount = mount_table::containing(&path)?;
    let mount =
        mount.ok_or_else(|| Failure::usage(format!("{shown} is not in a Plumeria mount")))?;
    Ok((path, mount))
}

fn blocked(path: &Path) -> Failure {
    let message = format!(
        "the mount did not answer for {} within --timeout: `plumeria locks` shows what it waits for",
        path.display()
    );
    Failure::new(Kind::Unreachable, message)
}

fn inspect(path: &Path, timeout: Duration) -> Outcome<(Metadata, FileLayout)> {
    let (shown, owned) = (path.display(), path.to_owned());
    let metadata = control::with_timeout(timeout, move || owned.symlink_metadata());
    let metadata = metadata.map_err(|_| blocked(path))?;
    let metadata = metadata.or_fail(Kind::Usage, || format!("cannot find {shown}"))?;
    let layout = control::layout(path, timeout).map_err(|error| match error {
        control::Error::Timeout(_) => blocked(path),
        control::Error::Unsupported => {
            Failure::new(Kind::Failed, "the mount runs an earlier release: unmount and mount again")
        }
        other => Failure::new(Kind::Failed, format!("cannot read the extents of {shown}: {other}")),
    })?;
    Ok((metadata, layout))
}

/// Splits the extents at chunk boundaries, and cuts them off at the file's `size`.
fn pieces(layout: &FileLayout, size: u64, cluster: Option<&ClusterView>) -> Vec<Piece> {
    let mut pieces = Vec::new();
    for (index, extent) in layout.extents.iter().enumerate() {
        let used = extent.length.min(size.saturating_sub(extent.offset));
        // An extent is aligned to its length, which is a power of two.
        for within in (0..used).step_by(CHUNK as usize) {
            let (offset, address) = (extent.offset + within, extent.address + within);
            pieces.push(Piece {
                extent: index,
                place: ExtentInfo { offset, length: CHUNK.min(used - within), address },
                placement: cluster.map(|cluster| cluster.placement(address)),
            });
        }
    }
    pieces
}

impl Piece {
    fn cells(&self) -> Vec<String> {
        let cell = |show: fn(&Placement) -> String| {
            self.placement.as_ref().map_or_else(|| "-".to_owned(), show)
        };
        vec![
            self.extent.to_string(),
            output::bytes(self.place.offset),
            output::bytes(self.place.length),
            format!("{:#018x}", self.place.address),
            cell(|it| it.group.to_string()),
            cell(|it| {
                let replicas: Vec<String> = it.replicas.iter().map(u64::to_string).collect();
                replicas.join(", ") + if it.is_in_sync { "" } else { " (not in sync)" }
            }),
        ]
    }

    /// The address is text, because it exceeds the integers that many JSON parsers keep exact.
    fn json(&self) -> Value {
        let placement = self.placement.as_ref();
        json!({
            "extent": self.extent,
            "offset": self.place.offset,
            "length": self.place.length,
            "address": format!("{:#018x}", self.place.address),
            "group": placement.map(|it| it.group),
            "replicas": placement.map(|it| &it.replicas),
            "in_sync": placement.map(|it| it.is_in_sync),
        })
    }
}

fn describe_holders(holders: Option<&[(String, &str)]>) -> String {
    match holders {
        None => "unknown, because the cluster has too many locks to list".to_owned(),
        Some([]) => "not held".to_owned(),
        Some(all @ [(_, mode), ..]) => {
            let clients: Vec<&str> = all.iter().map(|(client, _)| client.as_str()).collect();
            format!("{mode}, held by {}", clients.join(", "))
        }
    }
}
