//! Attaches a file system to its mount point, and describes the mount to the tools of this machine.

use std::{os::fd::OwnedFd, path::PathBuf, sync::Arc};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use fs::Fs;
use monitor::Limitation;
use mount::{
    ExtraOptions, Mount,
    handover::{MountState, take_over},
};
use runtime::describe_daemon;
use runtime::mount_state;
use rustix::thread::{CapabilitySet as Set, capabilities};
use world::{World, procfs};

use super::{mountpoint, options::MountOptions, state};

/// How a mount appears on this machine.
pub struct Attachment {
    /// The canonical mount point.
    pub mountpoint: PathBuf,
    /// The source in the kernel's mount table.
    pub source: PathBuf,
    pub origin: Origin,
    /// The id of the cluster; `None` for a backup.
    pub cluster: Option<u128>,
    /// The name of the job proxy's socket, if the mount has one.
    pub job_proxy: Option<String>,
}

impl Attachment {
    /// Mounts `fs`, instead of a dead or failed mount if there is one.
    #[world::compile_once]
    pub async fn mount(
        &self,
        world: &World,
        fs: Arc<Fs>,
        options: &MountOptions,
    ) -> Outcome<Mount> {
        // The way to a subdirectory may need locks of the dead mount, which are released early only
        // once its superblock is gone.
        let (for_task, path, needs_locks) =
            (world.clone(), self.mountpoint.clone(), options.subdir.is_some());
        world.blocking(move || mountpoint::prepare(&for_task, &path, needs_locks)).await?;
        let (kernel_options, mut extra, daemon) = self.settings(options);
        extra.root = options.open_subdir(&fs).await?;
        extra.replace_dead = true;
        let mount = mount::serve(world, fs, &self.mountpoint, &kernel_options, extra, daemon)
            .await
            .or_fail(Kind::Failed, || format!("cannot mount on {}", self.mountpoint.display()))?;
        Ok(with_status(world, mount))
    }

    /// Prepares to serve `fs` on the mount that another daemon has paused.
    #[world::compile_once]
    pub(super) async fn take_over(
        &self,
        world: &World,
        fs: Arc<Fs>,
        options: &MountOptions,
        paused: (OwnedFd, &MountState),
    ) -> Outcome<Mount> {
        let (options, extra, daemon) = self.settings(options);
        let mount = take_over(world, fs, &self.mountpoint, &options, extra, daemon, paused).await;
        Ok(with_status(world, mount.map_err(|error| Failure::from_error(Kind::Failed, error))?))
    }

    /// The options for the kernel, and the description of this daemon.
    fn settings(&self, options: &MountOptions) -> (mount::Options, ExtraOptions, String) {
        let (kernel_options, extra) = options.for_kernel(&self.source);
        let daemon = describe_daemon(
            options.synchronous,
            self.origin.clone(),
            self.job_proxy.clone(),
            self.cluster,
        );
        (kernel_options, extra, daemon)
    }
}

/// Why the kernel may cache the names of files only for seconds, if that is so.
fn short_lifetimes() -> Option<Limitation> {
    // Only the host's user namespace maps every user id.
    let is_on_host =
        procfs::Task::own().text("uid_map").is_some_and(|it| it.contains(&u32::MAX.to_string()));
    let has_capability =
        capabilities(None).is_ok_and(|it| it.effective.contains(Set::DAC_READ_SEARCH));
    let (cause, remedy) = if !fuse::kernel_expires_names() {
        ("Linux is older than 6.2", None)
    } else if !fuse::has_own_thread_ids() {
        ("the daemon sees the /proc of another PID namespace", None)
    } else if fuse::may_open_handles() {
        return None;
    } else if is_on_host && has_capability {
        (
            "the system call open_by_handle_at is denied",
            Some("allow it in SystemCallFilter= or in the seccomp profile"),
        )
    } else {
        ("the daemon lacks CAP_DAC_READ_SEARCH on the host", None)
    };
    let detail = format!("the kernel caches names only for seconds, because {cause}");
    Some(Limitation { detail, remedy: remedy.map(str::to_owned) })
}

fn with_status(world: &World, mount: Mount) -> Mount {
    let world = world.clone();
    let read_path = mount.read_path();
    match (read_path().notice(), read_path().remedy()) {
        (Some(notice), Some(remedy)) => tracing::warn!("{notice}: {remedy}"),
        (Some(notice), None) => tracing::info!("{notice}"),
        (None, _) => {}
    }
    short_lifetimes().into_iter().for_each(Limitation::report);
    let missing = missing_capabilities();
    if let Some((risk, remedy)) = mount_state::MountState::capability_warning(&missing) {
        tracing::warn!("{risk}: {remedy}");
    }
    mount.describe_status_with(move |status| {
        let mut state = state::convert(&world, status);
        state.read_path = Some(read_path());
        state.missing_capabilities.clone_from(&missing);
        serde_json::to_string(&state).unwrap_or_default()
    });
    mount
}

/// What root's daemon lacks to open each file of its mount, and to set its times.
fn missing_capabilities() -> Vec<String> {
    let is_root = rustix::process::geteuid().is_root();
    let Some(own) = capabilities(None).ok().filter(|_| is_root) else { return Vec::new() };
    [(Set::DAC_READ_SEARCH | Set::DAC_OVERRIDE, "CAP_DAC_READ_SEARCH"), (Set::FOWNER, "CAP_FOWNER")]
        .into_iter()
        .filter(|(any, _)| !own.effective.intersects(*any))
        .map(|(_, name)| name.to_owned())
        .collect()
}
