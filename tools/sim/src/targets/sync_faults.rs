//! Injects a fault at each sync of a server's on-disk state, using real files on
//! [`faultfs`].
//!
//! The workloads are a block server's storage engine with its real index, and a coordinator's
//! replicated log with its checkpoints. After a failed sync the server must stop, and after a
//! restart it must have everything that it acknowledged. After a failed sync the server first
//! continues on what the cache has kept, and a sync of that recovery fails too. Then the power is cut.
#![expect(clippy::disallowed_methods, reason = "faultfs is controlled through a real file")]

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::{
    engine::{Engine, EngineConfig},
    ids::ServerId,
    store::{HashRange, Store, StoreError},
};
use bytes::Bytes;
use faultfs::CONTROL;
use replica::{Damaged, GroupConfig, GroupId, Host, Image, Index, LocalMesh, StateMachine};
use tokio::runtime::{Handle, Runtime};
use wire::{ClusterId, NodeId};
use world::World;

use crate::targets::blocks::page_workload::Pages;

/// The number of commands in the coordinator's workload.
const COMMANDS: u64 = 500;
/// Log entries per checkpoint; low enough that faults hit checkpoints too.
const CHECKPOINT_INTERVAL: u64 = 60;
/// One of this many first syncs of a recovery fails.
const RECOVERY_SYNCS: u64 = 13;
/// The timeout for starting, for each command, and for removing a data directory.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The kind of server under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// A block server's storage engine.
    Block,
    /// A coordinator's replica of a Raft group.
    Coordinator,
}

/// A fault at one sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFault {
    /// The power fails before the sync has any effect.
    CutBefore,
    /// The power fails after the sync has taken effect but before it returns.
    CutAfter,
    /// The sync fails with `EIO`.
    Fail,
}

impl SyncFault {
    /// Every fault kind.
    pub const ALL: [Self; 3] = [Self::CutBefore, Self::CutAfter, Self::Fail];

    fn command(self, sync: u64) -> String {
        match self {
            Self::CutBefore => format!("cut sync {sync} before"),
            Self::CutAfter => format!("cut sync {sync} after"),
            Self::Fail => format!("fail sync {sync} EIO"),
        }
    }
}

/// Runs server workloads on a mounted `faultfs`.
pub struct SyncFaultRunner {
    disk: PathBuf,
    runtime: Runtime,
    runs: u64,
}

/// A server's workload and its check after a restart.
trait Workload: Default {
    /// Runs the workload in `dir`. Returns an error only if the server stopped and stayed stopped,
    /// or could not start.
    fn work(&mut self, world: &World, dir: &Path) -> Result<(), String>;

    /// Starts the server, if that is possible, and stops it.
    fn start(world: &World, dir: &Path);

    /// Restarts the server, checks its state, and makes one more change. The next check expects all of
    /// that.
    fn check(&mut self, world: &World, dir: &Path) -> Result<(), String>;
}

impl SyncFaultRunner {
    /// Creates a runner for the `faultfs` that is mounted on `disk`.
    ///
    /// # Errors
    /// If the tokio runtime cannot be created.
    pub fn new(disk: &Path) -> std::io::Result<Self> {
        Ok(Self { disk: disk.to_owned(), runtime: new_runtime()?, runs: 0 })
    }

    fn send_command(&self, command: &str) -> Result<(), String> {
        let result = fs::write(self.disk.join(CONTROL), command);
        result.map_err(|error| format!("control command {command:?} failed: {error}"))
    }

    /// Runs a server's workload without faults and returns its number of syncs.
    ///
    /// # Errors
    /// If the workload fails.
    pub fn count(&mut self, server: Server) -> Result<u64, String> {
        match server {
            Server::Block => self.run::<Pages>(None),
            Server::Coordinator => self.run::<Commands>(None),
        }
    }

    /// Runs a server's workload with `fault` at sync number `sync`. Returns whether the workload
    /// reached that sync.
    ///
    /// # Errors
    /// If acknowledged data was lost or the server ignored the fault.
    pub fn inject(&mut self, server: Server, fault: SyncFault, sync: u64) -> Result<bool, String> {
        let syncs = match server {
            Server::Block => self.run::<Pages>(Some((fault, sync))),
            Server::Coordinator => self.run::<Commands>(Some((fault, sync))),
        };
        syncs.map(|syncs| syncs >= sync)
    }

    fn run<W: Workload>(&mut self, fault: Option<(SyncFault, u64)>) -> Result<u64, String> {
        self.runs += 1;
        let dir = self.disk.join(self.runs.to_string());
        self.send_command("on")?;
        if let Some((fault, sync)) = fault {
            self.send_command(&fault.command(sync))?;
        }
        let mut workload = W::default();
        let runtime = new_runtime().map_err(|error| error.to_string())?;
        let ended = {
            let _inside = runtime.enter();
            workload.work(&World::real(), &dir)
        };
        let syncs = self.syncs()?;
        // A checkpoint in progress must not outlive the power cut.
        runtime.shutdown_timeout(TIMEOUT);
        match fault {
            None => ended?,
            Some((_, sync)) if syncs >= sync => {
                // A fault at the very last sync has no later request that could fail.
                if ended.is_ok() && syncs > sync {
                    return Err("the server kept running after the fault".to_owned());
                }
            }
            // The number of syncs varies, because requests can share one.
            Some(_) => ended?,
        }
        let _inside = self.runtime.enter();
        let world = World::real();
        if let Some((SyncFault::Fail, sync)) = fault {
            self.send_command(&format!(
                "on\n{}",
                SyncFault::Fail.command(1 + sync % RECOVERY_SYNCS)
            ))?;
            W::start(&world, &dir);
            self.send_command("on")?;
            workload.check(&world, &dir)?;
        }
        self.send_command("cut\non")?;
        workload.check(&world, &dir)?;
        remove(&world, &dir)?;
        self.send_command("cut\non").map(|()| syncs)
    }

    /// Returns the number of syncs since the power came on.
    fn syncs(&self) -> Result<u64, String> {
        let result = fs::read_to_string(self.disk.join(CONTROL)).map_err(|e| e.to_string())?;
        let word = result.split_whitespace().find_map(|word| word.strip_prefix("syncs="));
        word.and_then(|word| word.parse().ok())
            .ok_or_else(|| format!("unexpected status from the disk: {result:?}"))
    }
}

fn new_runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

/// Removes a server's directory, with retries: a checkpoint may still be being written for a
/// moment.
fn remove(world: &World, dir: &Path) -> Result<(), String> {
    let end = world.clock.now() + TIMEOUT;
    while let Err(error) = fs::remove_dir_all(dir) {
        if world.clock.now() >= end {
            return Err(format!("{} cannot be removed: {error}", dir.display()));
        }
        Handle::current().block_on(world.clock.sleep(Duration::from_millis(10)));
    }
    Ok(())
}

fn commit(engine: &Engine) -> Result<(), StoreError> {
    Handle::current().block_on(engine.commit(vec![HashRange::ALL]))
}

fn open(world: &World, dir: &Path) -> Result<Engine, String> {
    let config = EngineConfig {
        // Small limits, so that faults also hit journal checkpoints and automatic commits.
        noted: 2,
        light: 32 << 10,
        dirty_limit: 256 << 10,
        ..EngineConfig::new(dir.to_owned(), 7, ServerId(1))
    };
    Engine::open(world, config, &Default::default()).map_err(|error| error.to_string())
}

impl Workload for Pages {
    fn work(&mut self, world: &World, dir: &Path) -> Result<(), String> {
        let engine = open(world, dir)?;
        let ended = Pages::work(self, &engine, commit);
        if ended.is_err() && commit(&engine).is_ok() {
            return Ok(());
        }
        ended.map_err(|error| error.to_string())
    }

    fn start(world: &World, dir: &Path) {
        drop(open(world, dir));
    }

    fn check(&mut self, world: &World, dir: &Path) -> Result<(), String> {
        self.check_and_continue(&open(world, dir)?, commit)
    }
}

/// A state machine that records the numbers of the applied commands.
#[derive(Default)]
struct AppliedNumbers(Vec<u64>);

impl StateMachine for AppliedNumbers {
    fn apply(&mut self, _: Index, command: &[u8]) -> Result<Bytes, replica::UnknownCommand> {
        self.0.extend(command.try_into().map(u64::from_le_bytes).ok());
        Ok(Bytes::new())
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        Box::new(self.0.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>())
    }

    fn restore(&mut self, checkpoint: &mut dyn Read) -> Result<(), Damaged> {
        let bytes = replica::read_whole(checkpoint)?;
        let (words, rest) = bytes.as_chunks();
        self.0 = words.iter().copied().map(u64::from_le_bytes).collect();
        if rest.is_empty() { Ok(()) } else { Err(Damaged("truncated checkpoint".to_owned())) }
    }
}

/// The coordinator's workload: the numbers of proposed and acknowledged commands.
#[derive(Default)]
struct Commands {
    proposed: u64,
    acknowledged: u64,
}

/// Starts a single-member group and waits until the member is leader.
async fn start(world: &World, dir: &Path) -> Result<Host<AppliedNumbers>, String> {
    let me = NodeId(1);
    let mut config = GroupConfig::new(ClusterId(7), GroupId(1), me, vec![me], dir.to_owned());
    config.checkpoint_every = CHECKPOINT_INTERVAL;
    let transport = LocalMesh::new(world).transport(me);
    let host = Host::open(world, config, AppliedNumbers::default(), transport).await;
    let host = host.map_err(|error| error.to_string())?;
    let mut role = host.role();
    let deadline = world.clock.now() + TIMEOUT;
    let settled = role.wait_for(|role| role.is_ready_leader() || *role == replica::Role::Stopped);
    match world.until(deadline, settled).await {
        Ok(Ok(role)) if role.is_ready_leader() => {}
        _ => {
            let reason = format!("the member did not become leader: {:?}", host.status().stopped);
            host.stop().await;
            return Err(reason);
        }
    }
    Ok(host)
}

impl Commands {
    async fn propose_all(
        &mut self,
        world: &World,
        host: &Host<AppliedNumbers>,
    ) -> Result<(), String> {
        while self.proposed < COMMANDS {
            let command = Bytes::copy_from_slice(&self.proposed.to_le_bytes());
            self.proposed += 1;
            let answer = host.propose(command, world.clock.now() + TIMEOUT).await;
            answer.map_err(|error| error.to_string())?;
            self.acknowledged = self.proposed;
        }
        Ok(())
    }
}

impl Workload for Commands {
    fn work(&mut self, world: &World, dir: &Path) -> Result<(), String> {
        Handle::current().block_on(async {
            let host = start(world, dir).await?;
            let ended = self.propose_all(world, &host).await;
            let stopped = host.status().stopped.is_some();
            host.stop().await;
            if ended.is_err() && !stopped { Ok(()) } else { ended }
        })
    }

    fn start(world: &World, dir: &Path) {
        Handle::current().block_on(async {
            if let Ok(host) = start(world, dir).await {
                host.stop().await;
            }
        });
    }

    fn check(&mut self, world: &World, dir: &Path) -> Result<(), String> {
        Handle::current().block_on(async {
            let host = start(world, dir).await?;
            let found = host.with(|numbers| numbers.0.clone());
            let count = found.len() as u64;
            let consecutive = found.iter().copied().eq(0..count);
            if !consecutive || count < self.acknowledged || count > self.proposed {
                return Err(format!(
                    "{} commands were acknowledged and {} proposed, but the log holds {found:?}",
                    self.acknowledged, self.proposed
                ));
            }
            let more = host.propose(Bytes::copy_from_slice(&count.to_le_bytes()), {
                world.clock.now() + TIMEOUT
            });
            more.await.map_err(|error| format!("the member rejects new commands: {error}"))?;
            (self.proposed, self.acknowledged) = (count + 1, count + 1);
            host.stop().await;
            Ok(())
        })
    }
}
