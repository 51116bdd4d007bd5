//! The `plumeria` binary: arguments and output.
//!
//! It is also a library, which offers [`main!`] to job binaries.
#![expect(
    clippy::disallowed_methods,
    reason = "the binary manages its configuration files and processes directly, outside any simulated \
     code"
)]

mod args;
mod cells;
mod command;
mod dev_cluster;
mod fail_stop;
mod file_json;
mod job_main;
mod local_time;
mod mount_helper;
mod unreachable;

use std::{process::ExitCode, time::Duration};

use client::failure::Outcome;
use console::{
    args::GlobalFlags,
    exit, finish, finish_parsing,
    output::{self, Output},
    start,
};
use server::role::{self, daemon};
use tokio::runtime::Builder;
use world::World;

use crate::args::{Arguments, Command, Invocation, Mr};

pub use job_main::main;
pub use mapreduce::{self, JobRegistry};

/// The timeout of a command whose cluster is known to be stopped.
const STOPPED_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs the `plumeria` command with this process's arguments.
pub fn plumeria() -> ExitCode {
    run_with_versions(wire::VERSIONS)
}

fn run_with_versions(versions: wire::Versions) -> ExitCode {
    let words = mount_helper::arguments(std::env::args_os().collect());
    let Invocation { arguments, cluster } =
        match args::parse(&words, &command::default_cluster::find) {
            Ok(invocation) => invocation,
            Err(error) => return finish_parsing(&error, &words),
        };
    // The signal for the parent's death belongs to the thread, so this must not move to another.
    if let Command::LockGuard(guard @ args::LockGuard { exec: true, .. }) = &arguments.command {
        command::registry::guard::exec(guard);
    }
    let output = Output::new(arguments.global.json);
    if matches!(arguments.command, Command::Mount(_)) {
        mount::dedicate_process();
    }
    if matches!(arguments.command, Command::Backup(_)) {
        // Any thread may decode a manifest, and each arena would keep the memory for one.
        world::heap::use_one_arena();
    }
    let mut runtime = Builder::new_multi_thread();
    if matches!(arguments.command, Command::Block(_)) {
        // The block server commits and reads on dedicated threads. Async workers beyond the
        // remaining cores would mostly wake each other.
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        runtime.worker_threads(processors.div_ceil(2));
    }
    let is_daemon = arguments.command.is_daemon();
    let command = || async {
        let _fail_stop = is_daemon.then(fail_stop::FailStop::install);
        run(arguments, cluster, output).await
    };
    client::identity::set_versions(versions);
    finish(start(runtime, is_daemon, command), output)
}

/// Runs a command, and explains its failure if it cannot reach `cluster`.
async fn run(
    mut arguments: Arguments,
    cluster: Option<std::path::PathBuf>,
    output: Output,
) -> Outcome {
    let world = wire::tls::deferred(&World::real());
    let cluster = match &arguments.command {
        Command::Token(_) | Command::Node(_) | Command::Disk(_) => {
            command::default_cluster::locate(cluster.as_deref()).ok()
        }
        _ => cluster,
    };
    let explains_itself = match &arguments.command {
        Command::Mount(mount) => mount.detach,
        Command::Status(_) | Command::Health(_) | Command::Top(_) | Command::Doctor(_) => true,
        other => matches!(other, Command::Mr(Mr::Run(_)) | Command::Quota(_)),
    };
    if let Some(name) = cluster.as_deref().filter(|_| arguments.command.needs_running_cluster())
        && let Some(failure) = unreachable::stopped_dev(&world, name).await
    {
        // The JSON of these commands describes an unavailable cluster too.
        let has_report =
            matches!(arguments.command, Command::Status(_) | Command::Health(_) | Command::Top(_));
        if !(has_report && output.json) {
            return Err(failure);
        }
        arguments.global.timeout = arguments.global.timeout.min(STOPPED_TIMEOUT);
    }
    let command = Box::pin(dispatch(world.clone(), arguments, output));
    match cluster.filter(|_| !explains_itself) {
        Some(cluster) => unreachable::explain_failure_of(&world, &cluster, command).await,
        None => command.await,
    }
}

async fn dispatch(world: World, arguments: Arguments, output: Output) -> Outcome {
    let GlobalFlags { timeout, exposure, .. } = arguments.global;
    let exposed = exposure.is_some();
    match arguments.command {
        Command::Dev(dev) if dev.detach => command::dev::detach(&world, &dev, timeout, output),
        Command::Dev(dev) => command::dev::run(&world, &dev, timeout, output).await,
        Command::Stop(stop) => command::stop::run(&world, &stop, timeout, output).await,
        Command::Init(init) => command::setup::init(&world, &init, output).await,
        Command::Join(join) => command::setup::join(&world, &join, timeout, output).await,
        Command::Run(run) => command::run::run(&world, &run, timeout, output).await,
        Command::Token(token) => command::token::run(&world, &token, timeout, output).await,
        Command::Node(node) => command::node::run(&world, &node, timeout, output).await,
        Command::Disk(disk) => command::disk::run(&world, &disk, timeout, output).await,
        Command::Cert(cert) => command::cert::run(&world, &cert, timeout, output).await,
        Command::Coordinator(role) => daemon::coordinator(&world, &role.config, exposed).await,
        Command::Block(role) => daemon::block(&world, &role.config, exposed).await,
        Command::Worker(role) => {
            let programs = JobRegistry::builtin();
            job::worker::run(&world, &role.config, programs, exposed, timeout).await
        }
        Command::Mount(mount) => {
            command::mount::run(&world, &mount, exposed, timeout, output).await
        }
        Command::Reload(reload) => command::reload::run(&world, &reload, timeout, output).await,
        Command::MountSupervisor => mount_service::reload::supervise(&world).await,
        Command::Umount(umount) => command::umount::run(&world, &umount, timeout, output).await,
        Command::UmountCall(call) => command::umount::call(&call),
        Command::Sync(sync) => command::sync::run(&sync, timeout, output),
        Command::Watchdog(watchdog) => command::watchdog::run(&world, &watchdog).await,
        Command::Placeholder(placeholder) => command::mount::placeholder(&world, &placeholder),
        Command::JobProxy(proxy) => {
            let origin = client::mount_table::Origin::new(&proxy.config, &proxy.volume);
            job::proxy_server::serve(&world, &origin, proxy.connection, timeout).await
        }
        Command::ExitWatcher(server) => role::exit_watcher::run(&world, &server.config).await,
        Command::Status(request) => {
            command::status::status(&world, &request, timeout, output).await
        }
        Command::Health(request) => {
            command::status::health(&world, &request, timeout, output).await
        }
        Command::Acknowledge(it) => command::acknowledge::run(&world, &it, timeout, output).await,
        Command::Events(events) => command::events::run(&world, &events, timeout, output).await,
        Command::Notify(notify) => command::notify::run(&world, &notify, output).await,
        Command::LockGuard(guard) => command::registry::guard::run(&guard).await,
        Command::Top(top) => command::top::run(&world, &top, output).await,
        Command::Dashboard(dashboard) => command::dashboard::run(&world, &dashboard, output).await,
        Command::Info(info) => command::info::run(&world, &info, timeout, output).await,
        Command::Doctor(doctor) => command::doctor::run(&world, &doctor, timeout, output).await,
        Command::Bench(bench) => command::bench::run(&world, &bench, output).await,
        Command::CrashTest(test) => command::crash_test::run(&world, &test, timeout, output).await,
        Command::CrashTestHelper(helper) => command::crash_test::helper(&helper),
        Command::Fsck(fsck) => command::fsck::run(&world, &fsck, timeout, output).await,
        Command::Quota(quota) => command::quota::run(&world, &quota, timeout, output).await,
        Command::Raft(raft) => command::raft::run(&world, &raft, timeout, output).await,
        Command::Locks(locks) => command::lock_groups::run(&world, locks, timeout, output).await,
        Command::Sessions(cluster) => {
            command::sessions::run(&world, &cluster, timeout, output).await
        }
        Command::Recover(recover) => {
            command::recover::run(&world, &recover, exposed, timeout, output).await
        }
        Command::Version => command::manual::version(output),
        Command::Completions(request) => command::manual::completions(&request, output),
        Command::Manpages(request) => command::manual::manpages(&request, output),
        Command::Registry(subcommand) => {
            command::registry::run(&world, &subcommand, timeout, output).await
        }
        Command::Server(server) => command::server::run(&world, &server, timeout, output).await,
        Command::Volume(volume) => command::volume::run(&world, &volume, timeout, output).await,
        Command::Snapshot(it) => command::snapshot::run(&world, &it, timeout, output).await,
        Command::Versions(request) => command::versions::run(&request, timeout, output),
        Command::Undelete(request) => command::undelete::run(&world, &request, timeout, output),
        Command::Usage(request) => command::usage::run(&world, &request, timeout, output).await,
        Command::Backup(it) => command::backup::run(&world, &it, timeout, output).await,
        Command::S3(it) => command::s3::run(&world, &it, exposed, timeout, output).await,
        Command::Csi(it) => command::csi::run(&world, &it, exposed, timeout, output).await,
        Command::Mr(mr) => command::mr::run(&world, &mr, timeout, output).await,
        Command::Hadoop(it) => command::mr::hadoop::run(&world, &it, timeout, output).await,
    }
}

/// Runs the `plumeria` command with one more protocol and format version, so that upgrades can
/// be tested before the next release exists.
pub fn next_release() -> ExitCode {
    run_with_versions(wire::VERSIONS.next())
}
