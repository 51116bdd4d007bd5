//! Chooses the user of a worker's task processes, and prepares a directory that this user can
//! reach.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use mapreduce::{TaskUser, User, WorkerOptions};
use world::{Exit, Spawn, UserIds, World};

use super::task_ids;

/// The value of `task_user` with which tasks run as their submitters.
const SUBMITTER: &str = "submitter";
/// Stands for the users that depend on the job, in the test at the start.
const PROBE_USER: UserIds = UserIds { uid: 65_534, gid: 65_534 };
/// Other users may pass through a directory with this mode, but neither list nor change it.
const SEARCH_ONLY: u32 = 0o711;
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Exits with 3 if the first argument cannot be entered, and with 4 if another one is readable.
const PROBE: &str =
    r#"cd "$1" || exit 3; shift; for key; do test -r "$key" && exit 4; done; exit 0"#;

/// Adds the task users and their directory to `options`, unless tasks run as the worker's own user.
pub(super) async fn prepare(
    world: &World,
    config: &config::Worker,
    options: WorkerOptions,
) -> Outcome<WorkerOptions> {
    let own = rustix::process::geteuid().as_raw();
    let is_secured = config.client.tls.is_some();
    match config.task_user.as_deref() {
        None if is_secured && own == 0 => {
            if let Err(reason) = world.blocking(|| task_ids::separate(&User::default())).await {
                tracing::warn!("streaming jobs will fail: {reason}");
            }
            let dir = prepare_dir(world, config, PROBE_USER).await?;
            Ok(options.with_task_users(task_ids::separate, dir))
        }
        None if is_secured => {
            tracing::warn!(
                "this worker cannot change its user, so tasks can read its key and the tasks of \
                 other users; run it as root"
            );
            Ok(options)
        }
        None => Ok(options),
        Some(SUBMITTER) => {
            let dir = prepare_dir(world, config, PROBE_USER).await?;
            Ok(options.with_task_users(task_ids::submitter, dir))
        }
        Some(name) => {
            let user = TaskUser { ids: find(name)?, groups: Vec::new(), name: name.to_owned() };
            if user.ids.uid == own {
                return Ok(options);
            }
            let dir = prepare_dir(world, config, user.ids).await?;
            Ok(options.with_task_users(move |_| Ok(user.clone()), dir))
        }
    }
}

/// Creates the directory for tasks, and tries it as `user`.
async fn prepare_dir(world: &World, config: &config::Worker, user: UserIds) -> Outcome<PathBuf> {
    let cannot = || format!("cannot prepare {} for the task user", config.scratch.display());
    let dir = choose_dir(config).or_fail(Kind::Failed, cannot)?;
    let created = create_dir(&dir, rustix::process::geteuid().as_raw());
    created.or_fail(Kind::Failed, || format!("cannot create {}", dir.display()))?;
    probe(world, config, user, &dir).await?;
    Ok(dir)
}

/// Resolves a user name or `UID:GID`.
fn find(name: &str) -> Outcome<UserIds> {
    let ids = name.split_once(':').and_then(|(uid, gid)| uid.parse().ok().zip(gid.parse().ok()));
    if let Some((uid, gid)) = ids {
        return Ok(UserIds { uid, gid });
    }
    let found = world::find_user(name);
    let found = found.or_fail(Kind::Failed, || format!("cannot look up the task user {name:?}"))?;
    found.ok_or_else(|| {
        Failure::usage(format!(
            "the task user {name:?} does not exist: set `task_user` to a user name or to \"UID:GID\""
        ))
    })
}

/// A directory inside `scratch`, unless a private directory above it would keep the task user out.
fn choose_dir(config: &config::Worker) -> io::Result<PathBuf> {
    let scratch = config.scratch.canonicalize()?;
    let is_searchable = |dir: &Path| dir.metadata().is_ok_and(|found| found.mode() & 0o001 != 0);
    if scratch.ancestors().skip(1).all(is_searchable) {
        let mode = scratch.metadata()?.mode() | SEARCH_ONLY;
        fs::set_permissions(&scratch, Permissions::from_mode(mode))?;
        return Ok(scratch.join("tasks"));
    }
    let temporary = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let name = format!("plumeria-tasks-{:032x}-{}", config.client.cluster, config.node);
    Ok(temporary.canonicalize()?.join(name))
}

fn create_dir(dir: &Path, owner: u32) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created?,
    }
    let found = dir.symlink_metadata()?;
    if !found.is_dir() || found.uid() != owner {
        return Err(io::Error::other("the name is taken by another user's file: remove that file"));
    }
    fs::set_permissions(dir, Permissions::from_mode(SEARCH_ONLY))
}

/// Runs a process as `user`, to check that tasks can start and cannot read the keys.
async fn probe(world: &World, config: &config::Worker, user: UserIds, dir: &Path) -> Outcome {
    let tls_dir = config.client.tls.as_ref().and_then(|tls| tls.dir.canonicalize().ok());
    let keys = tls_dir.iter().flat_map(|dir| ["node.key", "ca.key"].map(|name| dir.join(name)));
    let mut spawn = Spawn::new("/bin/sh", "/");
    spawn.arguments = vec!["-c".into(), PROBE.into(), "sh".into(), dir.into()];
    spawn.arguments.extend(keys.map(Into::into));
    spawn.user = Some(user);
    let uid = user.uid;
    let cannot = || {
        format!(
            "cannot run tasks as user {uid}: the worker must be root, or have CAP_SETUID, \
             CAP_SETGID, CAP_CHOWN, CAP_KILL, CAP_DAC_OVERRIDE and CAP_FOWNER"
        )
    };
    let mut process = world.tasks.spawn_process(&spawn).or_fail(Kind::Usage, cannot)?;
    let exit = world.until(world.clock.now() + PROBE_TIMEOUT, process.wait()).await;
    let exit = exit.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let message = match exit.or_fail(Kind::Failed, cannot)? {
        Exit::Code(0) => return Ok(()),
        Exit::Code(3) => format!(
            "the task user {uid} cannot enter {}: give it search permission on the directories \
             above, or choose another `scratch`",
            dir.display()
        ),
        Exit::Code(4) => format!(
            "the task user {uid} can read a private key in {}: run `chmod 600` on the keys, and \
             choose a `task_user` that does not own them",
            tls_dir.unwrap_or_default().display()
        ),
        exit => format!("cannot run tasks as user {uid}: /bin/sh failed with {exit}"),
    };
    Err(Failure::usage(message))
}
