//! `plumeria info`: shows where a file is stored, and who holds its lock.

use std::{
    fs::Metadata,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::{CHUNK, ids::Volume, map::MapView};
use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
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
    group: u32,
    /// The block servers, head first.
    replicas: Vec<u64>,
    is_in_sync: bool,
}

pub(crate) async fn run(world: &World, info: &Info, timeout: Duration, output: Output) -> Outcome {
    let (path, source) = locate(&info.path, timeout)?;
    let client = Client::of_source(&source)?;
    let volume = session::tool_connector(world, &client, "info", timeout).await?.volume().clone();
    let service = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services.locks;
    // The locks come first, because looking at the file makes this mount a holder.
    let (rows, names) = locks::list(service, world.clock.now() + timeout).await?;
    let (metadata, layout) = inspect(&path, timeout)?;
    let view = admin::map_view(world, &client, timeout).await?;
    let size = if metadata.is_file() { metadata.size() } else { u64::MAX };
    let pieces = pieces(&layout, size, (&view, volume.handle));
    let holders =
        holders(&rows, &names, volume.namespace.translate(InodeNo(metadata.ino()).lock()));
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
    output.line(&format!("lock:   {}", output::printable(&describe_holders(holders.as_deref()))));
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

/// Returns the absolute path and its cluster's configuration file. Inside a mount, the last
/// component is not resolved, which would take its lock.
fn locate(path: &Path, timeout: Duration) -> Outcome<(PathBuf, PathBuf)> {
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
    Ok((path, mount.source))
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
fn pieces(layout: &FileLayout, size: u64, (view, volume): (&MapView, Volume)) -> Vec<Piece> {
    let mut pieces = Vec::new();
    for (index, extent) in layout.extents.iter().enumerate() {
        let used = extent.length.min(size.saturating_sub(extent.offset));
        // An extent is aligned to its length, which is a power of two.
        for within in (0..used).step_by(CHUNK as usize) {
            let (offset, address) = (extent.offset + within, extent.address + within);
            let group = view.group_of(volume, address);
            let chain = view.chain(group);
            pieces.push(Piece {
                extent: index,
                place: ExtentInfo { offset, length: CHUNK.min(used - within), address },
                group: group.0,
                replicas: chain.iter().flat_map(|it| it.serving()).map(|it| it.server.0).collect(),
                is_in_sync: chain.is_some_and(|chain| chain.equal),
            });
        }
    }
    pieces
}

impl Piece {
    fn cells(&self) -> Vec<String> {
        let replicas: Vec<String> = self.replicas.iter().map(u64::to_string).collect();
        vec![
            self.extent.to_string(),
            output::bytes(self.place.offset),
            output::bytes(self.place.length),
            format!("{:#018x}", self.place.address),
            self.group.to_string(),
            replicas.join(", ") + if self.is_in_sync { "" } else { " (not in sync)" },
        ]
    }

    /// The address is text, because it exceeds the integers that many JSON parsers keep exact.
    fn json(&self) -> Value {
        json!({
            "extent": self.extent,
            "offset": self.place.offset,
            "length": self.place.length,
            "address": format!("{:#018x}", self.place.address),
            "group": self.group,
            "replicas": self.replicas,
            "in_sync": self.is_in_sync,
        })
    }
}

/// The holders of the file's lock and their modes; `None` if the listing ends before that lock.
fn holders(
    rows: &LockRows,
    names: &Names,
    lock: lockservice::Name,
) -> Option<Vec<(String, &'static str)>> {
    let Some(row) = rows.locks.iter().find(|row| row.span.contains(lock)) else {
        return (!rows.cut).then(Vec::new);
    };
    Some(row.owners.iter().map(|it| (names.client(it.session), locks::mode(it.mode))).collect())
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
