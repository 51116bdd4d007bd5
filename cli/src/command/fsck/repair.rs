//! `plumeria fsck --repair`: takes a snapshot, repairs the volume, and checks it again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use client::{
    Connector,
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};
use fs::{
    InodeNo,
    check::Report,
    mkfs::Root,
    repair::{Action, Exclusion, Plan, TolerantRecovery},
};
use lockservice::{Clerk, Locks as _, clerk::NoopHolder};
use serde_json::{Value, json};
use server::session::ClientIdentity;
use world::World;

use crate::output::{self, Output};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What a repair did.
pub(super) struct Repaired {
    /// The check after the repair.
    pub(super) report: Report,
    /// The description of the repair for `--json`.
    pub(super) json: Value,
}

struct Repair<'a> {
    world: &'a World,
    connector: &'a Connector,
    clerk: &'a Clerk,
    disk: Arc<blockstore::client::Client>,
    timeout: Duration,
    /// The servers were started for this command, so the leases of killed clients started anew.
    has_own_servers: bool,
    output: Output,
}

pub(super) async fn run(
    world: &World,
    client: &Client,
    (timeout, has_own_servers): (Duration, bool),
    output: Output,
) -> Outcome<Repaired> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    let run = async {
        let identity = ClientIdentity::tool("fsck --repair");
        let connector = &identity.connector(world, &access, false, timeout).await?;
        connector.volume().require_file_system()?;
        let (clerk, disk) = connector.open_tool().await?;
        clerk
            .attach(Arc::new(NoopHolder), Some(TolerantRecovery::new(world.clone(), disk.clone())));
        Repair { world, connector, clerk: &clerk, disk, timeout, has_own_servers, output }
            .run_and_close()
            .await
    };
    client::abort_if_suspended(world, &access.services.map, run).await
}

impl Repair<'_> {
    async fn run_and_close(&self) -> Outcome<Repaired> {
        let result = match self.exclude_clients().await {
            Ok(exclusion) => {
                let result = self.repair(&exclusion).await;
                if exclusion.is_abandoned() {
                    return result;
                }
                // After an error here or in closing, the session expires with its lease.
                let _ = exclusion.release().await;
                result
            }
            Err(error) => Err(error).or_fail(Kind::Failed, || "cannot repair the volume".into()),
        };
        let _ = self.world.until(self.world.clock.now() + self.timeout, self.clerk.close()).await;
        result
    }

    async fn exclude_clients(&self) -> Result<Exclusion<'_>, fs::Error> {
        let (clock, lease) = (&self.world.clock, self.clerk.lease());
        let wait = if self.has_own_servers { 2 * lease } else { Duration::ZERO };
        let (deadline, mut is_first) = (clock.now() + wait, true);
        loop {
            match Exclusion::acquire(self.world, self.clerk, self.timeout).await {
                Err(fs::Error::Format(_)) if clock.now() < deadline => {}
                result => return result,
            }
            if std::mem::take(&mut is_first) {
                let lease = output::seconds(lease);
                self.output.line(&format!("waiting for the leases of killed clients ({lease})"));
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn repair(&self, exclusion: &Exclusion<'_>) -> Outcome<Repaired> {
        let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
        let disk: Arc<dyn VirtualDisk> = self.disk.clone();
        let plan = Plan::new(self.world, &disk, exclusion, Root { uid, gid, mode: 0o755 });
        let plan = plan.await.or_fail(Kind::Failed, || "cannot check the volume".into())?;
        let found: Vec<String> = plan.found().findings.iter().map(ToString::to_string).collect();
        if plan.actions().is_empty() {
            self.output.line("nothing to repair");
            let json = json!({"snapshot": null, "findings": found, "actions": []});
            return Ok(Repaired { report: plan.found().clone(), json });
        }
        found.iter().for_each(|finding| self.output.line(&format!("found: {finding}")));
        let taken = self.take_snapshot().await;
        let snapshot =
            taken.map_err(|it| it.context("nothing was repaired: cannot take a snapshot"))?;
        plan.apply().await.or_fail(Kind::Failed, || {
            "the repair is incomplete; run it again once the cause is removed".into()
        })?;
        let cannot = || "cannot check the volume after the repair".to_owned();
        let report = fs::repair::verify(&disk).await.or_fail(Kind::Failed, cannot)?;
        let paths = paths(&disk, plan.actions()).await.or_fail(Kind::Failed, cannot)?;
        let mut actions = Vec::new();
        for action in plan.actions() {
            let path = action.inode().and_then(|ino| paths.get(&ino));
            let suffix = path.map(|path| format!(" ({})", output::printable(path)));
            self.output.line(&format!("repair: {action}{}", suffix.unwrap_or_default()));
            actions.push(json!({"action": action.to_string(), "path": path}));
        }
        let json = json!({"snapshot": snapshot, "findings": found, "actions": actions});
        Ok(Repaired { report, json })
    }

    /// Takes the snapshot that undoes the repair, and returns its name.
    async fn take_snapshot(&self) -> Outcome<String> {
        let (connector, volume) = (self.connector, self.connector.volume());
        let (catalog, now) = (connector.catalog().await?, self.world.clock.wall().seconds);
        let name = client::unused_name(&catalog, volume.handle, "before-repair", now);
        connector.snapshot_idle_volume((self.clerk, &self.disk), &name).await?;
        let flag =
            if volume.is_main() { String::new() } else { format!(" --volume {}", volume.name) };
        self.output.line(&format!(
            "took snapshot {name}; `plumeria snapshot revert CLUSTER {name}{flag}` undoes the repair"
        ));
        Ok(name)
    }
}

/// One path of each inode that `actions` name.
async fn paths(
    disk: &Arc<dyn VirtualDisk>,
    actions: &[Action],
) -> Result<BTreeMap<InodeNo, String>, fs::Error> {
    let inodes = actions.iter().filter_map(Action::inode).map(|ino| (ino, Some(ino)));
    let inodes: BTreeMap<_, _> = inodes.collect();
    if inodes.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found = fs::salvage::find_files(disk, &inodes, |_| None, None, || {}).await?;
    Ok(found.into_iter().filter_map(|(path, ino)| Some((ino?, path))).collect())
}
