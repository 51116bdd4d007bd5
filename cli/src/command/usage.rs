//! `plumeria usage`: the space and the files of a tree by directory, user, group and age.

mod report;
mod snapshots;
mod tally;
mod walk;

use std::{
    fs::Metadata,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    Connector, CurrentState,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::{self, MountEntry},
    tls,
};
use fs::{InodeNo, TreeEntry, layout::inode::FileType, scan_tree};
use indicatif::ProgressBar;
use runtime::{canonicalize, control, session};
use rustix::{
    fs::{Access, access},
    io::Errno,
};
use undelete_service::Node;
use world::{Address, World};

use self::{
    snapshots::Snapshots,
    tally::{File, Tally},
};
use crate::{
    args::files::Usage,
    output::{self, Output},
    unreachable,
};

/// The permissions with which everybody can list a directory.
const PUBLIC_BITS: u32 = 0o055;

/// The directory to measure.
struct Tree {
    path: PathBuf,
    metadata: Metadata,
    mount: MountEntry,
    /// Keeps the inode's number from being reused.
    _open: std::fs::File,
    /// The number of inodes in the tree, if that is known.
    files: Option<u64>,
    /// False in a snapshot or a replica. Also false on a full volume, where a mount may be unable to
    /// write back for a snapshot.
    can_take_snapshot: bool,
}

pub(crate) async fn run(
    world: &World,
    request: &Usage,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (path, shown) = (request.path.clone(), request.path.to_string_lossy());
    let cannot = || format!("cannot measure {shown}");
    let tree = control::with_timeout(timeout, move || Tree::find(&path, timeout));
    let tree = tree.or_fail(Kind::Unreachable, cannot)?.map_err(|it| it.context(cannot()))?;
    let bar = match tree.files {
        _ if output.json => ProgressBar::hidden(),
        Some(files) => {
            output::progress_bar(files, "{wide_bar} {human_pos} files, {per_sec}, {eta} left")
        }
        None => output::progress_bar(0, "{human_pos} files, {per_sec}, {elapsed}"),
    };
    let mut tally = Tally::new(world.clock.wall().seconds, request.depth, request.top);
    let (client, mut snapshots) = (tree.client(), Snapshots::default());
    if let Some((config, client)) = &client {
        let measure = async {
            let connector = session::tool_connector(world, client, "usage", timeout).await?;
            scan(&connector, &tree, &mut tally, &bar).await.map_err(|it| it.context(cannot()))?;
            if tree.metadata.ino() == InodeNo::ROOT.0 && tally.closed == 0 {
                let is_public = tree.metadata.mode() & PUBLIC_BITS == PUBLIC_BITS;
                let report = report::stored(&tally, connector.volume(), is_public);
                if let Err(error) = store(world, client, &report, timeout).await {
                    tracing::warn!("cannot store the report for the dashboard: {error:#}");
                }
            }
            match Snapshots::measure(world, (client, &connector), timeout).await {
                Ok(measured) => snapshots = measured,
                Err(error) => tracing::warn!("cannot measure the snapshots: {error:#}"),
            }
            Ok(())
        };
        unreachable::explain_failure_of(world, config, measure).await?;
    } else {
        world::raise_descriptor_limit();
        let mut visit = |file: &File<'_>| {
            tally.add(file);
            bar.inc(1);
        };
        let closed = Node::at(&tree.path).and_then(|root| walk::walk(root, &mut visit));
        tally.closed = closed.or_fail(Kind::Failed, cannot)?;
        snapshots = Snapshots::count(&tree.path, timeout);
    }
    drop(bar);
    if output.json {
        let mut json = report::json(&tally, &shown);
        json["method"] = if client.is_some() { "snapshot" } else { "walk" }.into();
        snapshots.add_to(&mut json);
        output.json(&json);
    } else {
        report::print(&tally, &shown, request.top, output);
        snapshots.print(output);
    }
    if tally.closed > 0 {
        let closed = output::count(tally.closed, "directory");
        output::notice(&format!(
            "warning: permission denied in {closed}, whose contents are not counted"
        ));
    }
    Ok(())
}

impl Tree {
    fn find(path: &Path, timeout: Duration) -> Outcome<Self> {
        let invalid = |error| Failure::from_error(Kind::Usage, error);
        let path = canonicalize(path).map_err(invalid)?;
        let mount = mount_table::containing(&path)?;
        let mount = mount.ok_or_else(|| Failure::usage("it is not inside a Plumeria mount"))?;
        let open = std::fs::File::open(path.join("")).map_err(invalid)?;
        let metadata = open.metadata().map_err(invalid)?;
        let ino = InodeNo(metadata.ino());
        let space = (ino == InodeNo::ROOT).then(|| rustix::fs::fstatvfs(&open).ok()).flatten();
        let files = space.map(|it| it.f_files.saturating_sub(it.f_ffree));
        let has_space = rustix::fs::statvfs(&mount.mountpoint).is_ok_and(|it| it.f_bavail > 0);
        let can_take_snapshot = has_space
            && !ino.is_in_snapshots()
            && control::subdir(&mount.mountpoint, timeout).is_ok();
        Ok(Self { path, metadata, mount, _open: open, files, can_take_snapshot })
    }

    /// The configuration file and its settings, if this user can read the tree from the cluster.
    fn client(&self) -> Option<(PathBuf, Client)> {
        let origin = self.mount.origin().ok().filter(|_| self.can_take_snapshot)?;
        let client = origin.client().ok().filter(may_connect)?;
        Some((origin.config(), client))
    }
}

/// Whether this user may read the node's key, and use the sockets of a `dev` cluster.
fn may_connect(client: &Client) -> bool {
    let is_denied = |address: &Address| matches!(address, Address::Unix(socket) if access(socket, Access::WRITE_OK) == Err(Errno::ACCESS));
    !tls::lacks_key_access(client) && !client.coordinators.iter().any(|it| is_denied(&it.address))
}

async fn scan(connector: &Connector, tree: &Tree, tally: &mut Tally, bar: &ProgressBar) -> Outcome {
    let state = CurrentState::open(connector).await?;
    let mut visit = |TreeEntry { path, inode, is_closed }: TreeEntry<'_>| {
        let is_directory = inode.file_type() == Some(FileType::Directory);
        let (uid, gid, blocks, modified) =
            (inode.uid, inode.gid, inode.blocks, inode.mtime.seconds);
        tally.add(&File { path, is_directory, uid, gid, blocks, modified });
        tally.closed += u64::from(is_closed);
        bar.inc(1);
    };
    let (root, user) = (InodeNo(tree.metadata.ino()), job::submit::current_user());
    match scan_tree(&state.disk, root, &user, &mut visit).await {
        Err(fs::Error::NotFound) => Err(Failure::new(Kind::Failed, "it was removed")),
        Err(
            error @ (fs::Error::Damaged(_) | fs::Error::Disk(blockstore::Error::Damaged { .. })),
        ) => Err(error).or_fail(Kind::Damage, || "the tree is damaged; run `plumeria fsck`".into()),
        scanned => scanned.or_fail(Kind::Unreachable, || "cannot read the snapshot".into()),
    }
}

/// Stores the report for the dashboard, if this node may.
async fn store(
    world: &World,
    client: &Client,
    tree: &monitor::TreeUsage,
    timeout: Duration,
) -> Outcome {
    if wire::tls::credentials(world)
        .is_none_or(|it| it.principal().has_any(wire::rights::OPERATORS))
    {
        let catalog = server::admin::catalog(world, client, timeout)?;
        nodes::store_usage_report(&catalog, &tree.volume, &serde_json::json!(tree))
            .await
            .map_err(|error| Failure::from_error(Kind::Failed, error))?;
    }
    Ok(())
}
