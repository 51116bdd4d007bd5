//! Strikes at each sync of what servers keep on their disks: the storage engine of a block server with its real index, and the
//! replicated log of a coordinator with its checkpoints, both on real files over a disk of [`crate::faultfs`]. Whoever had
//! a sync fail must stop, and must find everything that it had acknowledged when it starts again.
//!
//! After a sync that fails the power goes too: what it was to make durable is lost, as it may be on a real disk. Who counts
//! and prints is not known here.
#![expect(
    clippy::disallowed_methods,
    reason = "a disk for real processes is commanded by a real file"
)]

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::{
    engine::{Engine, EngineConfig},
    place::ServerId,
    store::{Hashes, Store, StoreError},
};
use bytes::Bytes;
use replica::{Damaged, GroupConfig, GroupId, Host, Image, Index, LocalMesh, StateMachine};
use tokio::runtime::{Handle, Runtime};
use wire::{ClusterId, NodeId};
use world::World;

use crate::{faultfs::CONTROL, targets::blocks::page_workload::Pages};

/// Commands that the coordinator's log is given, one after the other.
const COMMANDS: u64 = 500;
/// Entries from one checkpoint to the next, so that some are struck.
const CHECKPOINT: u64 = 60;
/// How long a server may take to start.
const PATIENCE: Duration = Duration::from_secs(20);

/// Whose disk is struck.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// A block server's engine.
    Block,
    /// A coordinator's replica of a group.
    Coordinator,
}

/// What happens to a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strike {
    /// The power goes before it has done anything.
    CutBefore,
    /// The power goes when it is done, and nobody hears of it.
    CutAfter,
    /// It fails with `EIO`.
    Fail,
}

impl Strike {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::CutBefore, Self::CutAfter, Self::Fail];

    fn command(self, sync: u64) -> String {
        match self {
            Self::CutBefore => format!("cut sync {sync} before"),
            Self::CutAfter => format!("cut sync {sync} after"),
            Self::Fail => format!("fail sync {sync} EIO"),
        }
    }
}

/// A faulty disk, mounted, and what is to be known of its server.
pub struct Struck {
    disk: PathBuf,
    runtime: Runtime,
    runs: u64,
}

/// A workload that a server does, and what must be there afterwards.
trait Workload: Default {
    /// Does it in `dir` until its end, or until the server stops; then it must stay stopped.
    fn work(&mut self, world: &World, dir: &Path) -> Result<(), String>;

    /// Starts the server again and looks.
    fn check(&self, world: &World, dir: &Path) -> Result<(), String>;
}

impl Struck {
    /// On the faulty disk that is mounted on `disk`.
    ///
    /// # Errors
    /// If there is no runtime to be had.
    pub fn new(disk: &Path) -> std::io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        Ok(Self { disk: disk.to_owned(), runtime, runs: 0 })
    }

    fn tell(&self, command: &str) -> Result<(), String> {
        let told = fs::write(self.disk.join(CONTROL), command);
        told.map_err(|error| format!("the disk does not obey {command:?}: {error}"))
    }

    /// The syncs of a workload that nothing strikes.
    ///
    /// # Errors
    /// If it fails all the same.
    pub fn count(&mut self, server: Server) -> Result<u64, String> {
        match server {
            Server::Block => self.run::<Pages>(None),
            Server::Coordinator => self.run::<Commands>(None),
        }
    }

    /// Runs the workload of a server and strikes at one of its syncs. Says whether it came so far.
    ///
    /// # Errors
    /// What was lost, or who went on.
    pub fn strike(&mut self, server: Server, strike: Strike, sync: u64) -> Result<bool, String> {
        let syncs = match server {
            Server::Block => self.run::<Pages>(Some((strike, sync))),
            Server::Coordinator => self.run::<Commands>(Some((strike, sync))),
        };
        syncs.map(|syncs| syncs >= sync)
    }

    fn run<W: Workload>(&mut self, strike: Option<(Strike, u64)>) -> Result<u64, String> {
        self.runs += 1;
        let dir = self.disk.join(self.runs.to_string());
        let _inside = self.runtime.enter();
        let world = World::real();
        self.tell("on")?;
        if let Some((strike, sync)) = strike {
            self.tell(&strike.command(sync))?;
        }
        let mut workload = W::default();
        let ended = workload.work(&world, &dir);
        let syncs = self.syncs()?;
        match strike {
            None => ended?,
            Some((_, sync)) if syncs >= sync => {
                // After the last sync nobody asks for anything more.
                if ended.is_ok() && syncs > sync {
                    return Err("it went on as if nothing had happened".to_owned());
                }
            }
            // Not every run syncs equally often: some share one.
            Some(_) => ended?,
        }
        self.tell("cut\non")?;
        workload.check(&world, &dir)?;
        remove(&world, &dir)?;
        self.tell("cut\non").map(|()| syncs)
    }

    /// How many there were since the power came on.
    fn syncs(&self) -> Result<u64, String> {
        let told = fs::read_to_string(self.disk.join(CONTROL)).map_err(|e| e.to_string())?;
        let word = told.split_whitespace().find_map(|word| word.strip_prefix("syncs="));
        word.and_then(|word| word.parse().ok()).ok_or_else(|| format!("the disk says {told:?}"))
    }
}

/// Removes what a server had. A checkpoint that was under way when it stopped may still be written there for a moment.
fn remove(world: &World, dir: &Path) -> Result<(), String> {
    let end = world.clock.now() + PATIENCE;
    while let Err(error) = fs::remove_dir_all(dir) {
        if world.clock.now() >= end {
            return Err(format!("{} cannot be removed: {error}", dir.display()));
        }
        Handle::current().block_on(world.clock.sleep(Duration::from_millis(10)));
    }
    Ok(())
}

fn commit(engine: &Engine) -> Result<(), StoreError> {
    Handle::current().block_on(engine.commit(vec![Hashes::ALL]))
}

fn open(world: &World, dir: &Path) -> Result<Engine, String> {
    let config = EngineConfig {
        // Emptying the journal, and commits by themselves are to be struck too.
        noted: 2,
        light: 32 << 10,
        dirty_limit: 256 << 10,
        ..EngineConfig::new(dir.to_owned(), 7, ServerId(1))
    };
    Engine::open(world, config).map_err(|error| error.to_string())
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

    fn check(&self, world: &World, dir: &Path) -> Result<(), String> {
        Pages::check(self, &open(world, dir)?, commit)
    }
}

/// The numbers of the commands that were applied.
#[derive(Default)]
struct Numbers(Vec<u64>);

impl StateMachine for Numbers {
    fn apply(&mut self, _: Index, command: &[u8]) -> Bytes {
        self.0.extend(command.try_into().map(u64::from_le_bytes).ok());
        Bytes::new()
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        Box::new(self.0.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>())
    }

    fn restore(&mut self, checkpoint: &mut dyn Read) -> Result<(), Damaged> {
        let bytes = replica::read_whole(checkpoint)?;
        let (words, rest) = bytes.as_chunks();
        self.0 = words.iter().copied().map(u64::from_le_bytes).collect();
        if rest.is_empty() { Ok(()) } else { Err(Damaged("a part of a number".to_owned())) }
    }
}

/// How many commands were given, and how many of them were answered.
#[derive(Default)]
struct Commands {
    given: u64,
    answered: u64,
}

/// Starts the one member of a group, and waits until it leads.
async fn start(world: &World, dir: &Path) -> Result<Host<Numbers>, String> {
    let me = NodeId(1);
    let mut config = GroupConfig::new(ClusterId(7), GroupId(1), me, vec![me], dir.to_owned());
    config.checkpoint_every = CHECKPOINT;
    let transport = LocalMesh::new(world).transport(me);
    let host = Host::open(world, config, Numbers::default(), transport).await;
    let host = host.map_err(|error| error.to_string())?;
    let mut role = host.role();
    let soon = world.clock.now() + PATIENCE;
    let settled = role.wait_for(|role| role.leads() || *role == replica::Role::Stopped);
    match world.until(soon, settled).await {
        Ok(Ok(role)) if role.leads() => {}
        _ => return Err(format!("it does not lead: {:?}", host.status().stopped)),
    }
    Ok(host)
}

impl Commands {
    async fn give(&mut self, world: &World, host: &Host<Numbers>) -> Result<(), String> {
        while self.given < COMMANDS {
            let command = Bytes::copy_from_slice(&self.given.to_le_bytes());
            self.given += 1;
            let answer = host.propose(command, world.clock.now() + PATIENCE).await;
            answer.map_err(|error| error.to_string())?;
            self.answered = self.given;
        }
        Ok(())
    }
}

impl Workload for Commands {
    fn work(&mut self, world: &World, dir: &Path) -> Result<(), String> {
        Handle::current().block_on(async {
            let host = start(world, dir).await?;
            let ended = self.give(world, &host).await;
            let stopped = host.status().stopped.is_some();
            host.stop().await;
            if ended.is_err() && !stopped { Ok(()) } else { ended }
        })
    }

    fn check(&self, world: &World, dir: &Path) -> Result<(), String> {
        Handle::current().block_on(async {
            let host = start(world, dir).await?;
            let found = host.with(|numbers| numbers.0.clone());
            let count = found.len() as u64;
            let whole = found.iter().copied().eq(0..count);
            if !whole || count < self.answered || count > self.given {
                return Err(format!(
                    "{} commands were answered, {} given, and there are {found:?}",
                    self.answered, self.given
                ));
            }
            let more = host.propose(Bytes::copy_from_slice(&count.to_le_bytes()), {
                world.clock.now() + PATIENCE
            });
            more.await.map_err(|error| format!("it does not go on: {error}"))?;
            host.stop().await;
            Ok(())
        })
    }
}
