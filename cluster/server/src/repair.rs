//! Takes a snapshot, repairs the volume, and checks it again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use client::{
    Connector, VolumeRef,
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
use lockservice::{Clerk, Locks as _, Reports, clerk::NoopHolder};
use runtime::session::ClientIdentity;
use serde_json::{Value, json};
use world::World;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What a repair is doing, or has just done.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Waiting for leases of this length to end.
    AwaitingLeases(Duration),
    /// The volume needs no change.
    FoundNothing,
    /// One finding of the first check.
    Found(&'a str),
    /// Took the snapshot of this volume, with this name, that undoes the repair.
    TookSnapshot(&'a VolumeRef, &'a str),
    /// Applied an action, to the file with this path if there is one.
    Applied(&'a Action, Option<&'a str>),
}

/// What a repair did.
pub struct Repaired {
    /// The check after the repair.
    pub report: Report,
    /// The description of the repair for `--json`.
    pub json: Value,
}

struct Repair<'a> {
    world: &'a World,
    connector: &'a Connector,
    clerk: &'a Clerk,
    disk: Arc<blockstore::client::Client>,
    timeout: Duration,
    /// The servers were started for this command, so the leases of killed clients started anew.
    has_own_servers: bool,
    on_step: &'a dyn Fn(Step<'_>),
}

/// Repairs the volume of `client`. With `has_own_servers`, waits for the leases of killed clients.
#[world::compile_once]
pub async fn run(
    world: &World,
    client: &Client,
    timeout: Duration,
    has_own_servers: bool,
    on_step: &dyn Fn(Step<'_>),
) -> Outcome<Repaired> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    let run = async {
        let identity = ClientIdentity::tool("fsck --repair");
        let connector = &identity.connector(world, &access, false, timeout).await?;
        connector.volume().require_file_system()?;
        connector.require_access(wire::rights::Access::ReadWrite)?;
        // The recovery of a dead client drops its journal if that is damaged, before the check.
        let sessions = access
            .services
            .locks
            .list_sessions(Reports::Omitted, world.clock.now() + timeout)
            .await;
        if sessions.is_ok_and(|all| all.iter().any(|it| !it.live)) {
            let volume = connector.volume().handle;
            client::require_room_for_snapshot(&*connector.catalog().await?, volume)?;
        }
        let (clerk, disk) = connector.open_tool().await?;
        clerk
            .attach(Arc::new(NoopHolder), Some(TolerantRecovery::new(world.clone(), disk.clone())));
        Repair { world, connector, clerk: &clerk, disk, timeout, has_own_servers, on_step }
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
                Err(error)
                    if matches!(error, fs::Error::Refused(fs::Refusal::InUseDuringRepair(_)))
                        && clock.now() < deadline => {}
                result => return result,
            }
            if std::mem::take(&mut is_first) {
                (self.on_step)(Step::AwaitingLeases(lease));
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
            (self.on_step)(Step::FoundNothing);
            let json = json!({"snapshot": null, "findings": found, "actions": []});
            return Ok(Repaired { report: plan.found().clone(), json });
        }
        found.iter().for_each(|finding| (self.on_step)(Step::Found(finding)));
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
            (self.on_step)(Step::Applied(action, path.map(String::as_str)));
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
        (self.on_step)(Step::TookSnapshot(volume, &name));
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
