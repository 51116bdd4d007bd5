//! `plumeria fsck`: checks the volume and repairs nothing.
//!
//! The check holds shared locks on everything it reads. So live mounts write back their changes,
//! dead mounts are recovered, and writers wait until the check ends.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{Fence, VirtualDisk, client::ClientConfig};
use fs::check::{Counts, Report};
use lockservice::{Holder, Locks as _, Mode, Span};
use world::World;

use crate::{
    args::Cluster,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::{self, Output, count},
    role::{Access, ClientIdentity, Remote},
};

/// The check caches nothing under its locks, so a revocation needs no work. After one, the check
/// may have read an inconsistent state, and it reports that.
struct Reader;

#[async_trait]
impl Holder for Reader {
    async fn revoke(&self, _: Span, _: Option<Mode>) {}
    fn expired(&self) {}
}

pub(crate) async fn run(
    world: &World,
    cluster: &Cluster,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&cluster.cluster)?;
    let access = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world);
    let check = check(world, &access, timeout);
    let report = client::abort_if_suspended(world, &access.services.map, check).await?;
    print_report(&report, output);
    if report.is_clean() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Damage,
        format!("the check found {}; nothing was repaired", count(report.damage, "damaged item")),
    ))
}

async fn check(world: &World, access: &Access, timeout: Duration) -> Outcome<Report> {
    let (services, session) = (&access.services, ClientIdentity::tool("fsck").session());
    let clerk = services.open_session_until(world, session, world.clock.now() + timeout).await?;
    let config = ClientConfig { deadline: timeout, ..ClientConfig::new(Fence(clerk.session().0)) };
    let disk: Arc<dyn VirtualDisk> =
        client::open_volume(world, &services.map, &services.block_servers, config).await?;
    clerk.attach(Arc::new(Reader), Some(fs::Recovery::new(world.clone(), disk.clone())));
    let checked = fs::check::check(disk, Some(&*clerk)).await;
    let closed = world.until(world.clock.now() + timeout, clerk.close()).await;
    closed
        .or_fail(Kind::Unreachable, || "cannot close the session".into())?
        .or_fail(Kind::Unreachable, || "cannot close the session".into())?;
    match checked {
        Err(fs::Error::Lock(error)) => Err(error).or_fail(Kind::Unreachable, || {
            "cannot lock the volume against the mounts: `plumeria status` shows which mount \
             is unresponsive"
                .into()
        }),
        checked => checked.or_fail(Kind::Failed, || "cannot check the volume".into()),
    }
}

fn print_report(report: &Report, output: Output) {
    let Counts { files, directories, symlinks, others, orphans, entries, bytes, runs, .. } =
        report.counts;
    output.json(&serde_json::json!({
        "clean": report.is_clean(),
        "damage": report.damage,
        "notes": report.notes,
        "findings": report.findings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "files": files,
        "directories": directories,
        "symlinks": symlinks,
        "others": others,
        "orphans": orphans,
        "entries": entries,
        "bytes": bytes,
        "runs": runs,
    }));
    for finding in &report.findings {
        let severity = if finding.is_damage() { "damage" } else { "note" };
        output.line(&format!("{severity}: {finding}"));
    }
    let size = output::bytes(bytes);
    output.line(&format!(
        "{} ({size}), {}, {}, {}, {}, {}",
        count(files, "file"),
        count(directories, "directory"),
        count(symlinks, "symlink"),
        count(others, "special file"),
        count(entries, "directory entry"),
        count(orphans, "orphan"),
    ));
    output.line("checked the metadata; the contents of files were not read");
    if report.is_clean() {
        output.line("clean");
    }
}
