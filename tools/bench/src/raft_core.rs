//! Measures the CPU cost per command of the Raft protocol alone: one thread, in-memory messages,
//! and storage that syncs instantly.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use raft::{
    Checkpoint, Config, Effect, Event, Index, MemberId, Message, Node, Position, Role, Stored,
    Ticket,
};
use serde::Serialize;

/// A checkpoint is reported after this many entries, which bounds the in-memory log.
const CHECKPOINT_INTERVAL: u64 = 100_000;

/// Options of the Raft core benchmark.
#[derive(Args)]
pub(crate) struct Options {
    /// Number of members in the group.
    #[arg(long, default_value_t = 3)]
    members: u64,
    /// Commands proposed per batch, as if they arrived during one sync.
    #[arg(long, default_value_t = 256)]
    batch: u64,
    /// Size of a command in bytes.
    #[arg(long, default_value_t = 16)]
    bytes: usize,
    /// Duration of the measurement, after one second of warm-up.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Print one line of JSON instead of a table.
    #[arg(long)]
    json: bool,
}

/// The results.
#[derive(Serialize)]
struct Row {
    members: u64,
    batch: u64,
    bytes: usize,
    /// The number of commands that the leader applied.
    commands: u64,
    seconds: f64,
    commands_per_second: f64,
    nanoseconds_per_command: f64,
    messages: u64,
}

struct Member {
    node: Node,
    checkpointed: u64,
    applied: Position,
    commands: u64,
}

struct Group {
    members: Vec<Member>,
    in_flight: VecDeque<Message>,
    now: Duration,
    messages: u64,
}

impl Group {
    fn new(size: u64) -> Result<Self> {
        let voters: Vec<MemberId> = (1..=size).map(MemberId).collect();
        let mut members = Vec::new();
        for id in &voters {
            let config = Config::new(*id, voters.clone());
            let node = Node::new(config, id.0, Stored::default())?;
            let applied = Position::default();
            members.push(Member { node, checkpointed: 0, applied, commands: 0 });
        }
        Ok(Self { members, in_flight: VecDeque::new(), now: Duration::ZERO, messages: 0 })
    }

    fn event(&mut self, member_index: usize, event: Event) {
        self.members[member_index].node.handle(self.now, event);
    }

    /// Executes all pending effects of a member.
    fn drain(&mut self, member_index: usize) {
        while let Some(effect) = self.members[member_index].node.poll() {
            match effect {
                Effect::Send(message) => {
                    self.messages += 1;
                    self.in_flight.push_back(message);
                }
                Effect::Persist(persist) => {
                    self.event(member_index, Event::Persisted(persist.sequence));
                }
                Effect::Apply(entries) => {
                    let member = &mut self.members[member_index];
                    member.commands += entries.len() as u64;
                    member.applied = entries.last().map_or(member.applied, |e| e.position());
                }
                _ => {}
            }
        }
        let member = &mut self.members[member_index];
        if member.applied.index.0 >= member.checkpointed + CHECKPOINT_INTERVAL {
            member.checkpointed = member.applied.index.0;
            let configuration = member.node.status().configuration;
            let last = member.applied;
            let checkpoint = Checkpoint { last, configuration, size: 0, digest: 0 };
            self.event(member_index, Event::CheckpointTaken(checkpoint));
        }
    }

    fn deliver(&mut self) {
        while let Some(message) = self.in_flight.pop_front() {
            let member_index = (message.to.0 - 1) as usize;
            self.event(member_index, Event::Received(message));
            self.drain(member_index);
        }
    }

    /// Elects the first member.
    fn elect(&mut self) -> Result<()> {
        for member_index in 0..self.members.len() {
            self.event(member_index, Event::Wake);
            self.drain(member_index);
        }
        if let Some(due) = self.members[0].node.deadline() {
            self.now = due;
            self.event(0, Event::Wake);
            self.drain(0);
        }
        self.deliver();
        let role = self.members[0].node.status().role;
        ensure!(
            role == Role::Leader { ready: true },
            "the first member is not the leader: {role:?}"
        );
        Ok(())
    }

    fn batch(&mut self, size: u64, command: &Bytes) {
        for ticket in 0..size {
            self.event(0, Event::Propose { ticket: Ticket(ticket), command: command.clone() });
        }
        self.drain(0);
        self.deliver();
    }
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut group = Group::new(options.members)?;
    group.elect()?;
    let command = Bytes::from(vec![7; options.bytes]);
    let run = |group: &mut Group, length: Duration| {
        let (started, before) = (Instant::now(), group.members[0].commands);
        while started.elapsed() < length {
            for _ in 0..16 {
                group.batch(options.batch, &command);
            }
            group.now += Duration::from_millis(1);
        }
        (group.members[0].commands - before, started.elapsed().as_secs_f64())
    };
    run(&mut group, Duration::from_secs(1));
    let messages = group.messages;
    let (commands, seconds) = run(&mut group, Duration::from_secs(options.seconds));
    let status = group.members[0].node.status();
    let applied = group.members.iter().map(|m| m.applied.index).min();
    ensure!(status.commit > Index(commands), "the leader committed {} only", status.commit);
    ensure!(applied > Some(Index(commands)), "a follower applied {applied:?} only");
    let row = Row {
        members: options.members,
        batch: options.batch,
        bytes: options.bytes,
        commands,
        seconds,
        commands_per_second: commands as f64 / seconds,
        nanoseconds_per_command: seconds * 1e9 / commands as f64,
        messages: group.messages - messages,
    };
    if options.json {
        println!("{}", serde_json::to_string(&row)?);
    } else {
        println!("| members | batch | bytes | commands/s | ns/command | commands/message |");
        println!("|---|---|---|---|---|---|");
        println!(
            "| {} | {} | {} | {:.0} | {:.0} | {:.1} |",
            row.members,
            row.batch,
            row.bytes,
            row.commands_per_second,
            row.nanoseconds_per_command,
            row.commands as f64 / row.messages.max(1) as f64
        );
    }
    Ok(())
}
