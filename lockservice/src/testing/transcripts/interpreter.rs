//! Runs transcript commands against lock tables. `clerks` and `shards` define further commands.
//!
//! - Sessions: `open NAME.. [no-recovery|replace]`, `enable-recovery S`, `expire S`, `close S`,
//!   `recovered DEAD by S`.
//! - Streams: `listen S` opens one, and `disconnect S` closes it.
//! - Locks: `get S SPAN MODE [extend SPAN] [try]`, `hint S N,N MODE`, `release S SPAN`, `downgrade
//!   S SPAN`, `cancel S TICKET`.
//! - Advisory locks: `advisory S FILE BYTES MODE by N [try|test]`, where mode `none` unlocks.
//! - Registry: `create S PATH DATA [ephemeral] [sequential] [v=N]`, `set S PATH DATA [v=N]`,
//!   `delete S PATH [v=N]`, `read PATH`. `watch` starts printing changes.
//! - Listings: `held`, `waiting`, `advisory-locks`.
//! - Faults: `restart` reloads the table from a checkpoint, and `retry` repeats the last command.

use std::{collections::BTreeMap, time::Duration};

use super::{clerks::Clerk, syntax};
use crate::{
    Grant, Held, SessionId, Shard, Span, Table,
    protocol::message::{Acquire, Client, Command, Event, Kind, LockOp, Reply, Seq, Ticket},
    registry::{CreateOptions, NodePath, Op, Query, QueryKind},
};

#[derive(Default)]
pub(super) struct Interpreter {
    /// The table of the current shard.
    pub(super) table: Table,
    pub(super) shard: Shard,
    /// The tables of all other shards.
    pub(super) others: BTreeMap<Shard, Table>,
    pub(super) names: BTreeMap<String, SessionId>,
    pub(super) clerks: BTreeMap<SessionId, Clerk>,
    next: u64,
    last: Option<Command>,
}

impl Interpreter {
    pub(super) fn play(&mut self, command: &str) -> Vec<String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        let mut output = match words[0] {
            "open" => self.open(&words[1..]),
            "get" | "hint" | "release" | "downgrade" | "cancel" | "enable-recovery"
            | "advisory" => self.ask(&words),
            "create" | "set" | "delete" => self.node(&words),
            "read" => self.read(words[1]),
            "watch" => {
                self.table.tree_mut().start_recording();
                Vec::new()
            }
            "held" => self.held(),
            "waiting" => self.waiting(),
            "advisory-locks" => self.claims(),
            "expire" => self.run(Command::Expire(self.session(words[1]))),
            "close" => self.run(Command::Close(self.session(words[1]))),
            "recovered" => {
                let (dead, by) = (self.session(words[1]), self.session(words[3]));
                self.run(Command::Recovered { dead, by, seen: Grant(0) })
            }
            "retry" => self.last.clone().map(|last| self.run(last)).unwrap_or_default(),
            "listen" => self.listen(words[1]),
            "disconnect" => {
                self.table.unlisten(self.session(words[1]));
                Vec::new()
            }
            "restart" => {
                self.table = Table::load(&self.table.save()).unwrap();
                Vec::new()
            }
            "at" | "shards" | "move" | "place" | "where" | "probe" | "freeze" | "import"
            | "drop" | "placed" | "announce" | "retire" | "recovery-locks" | "seen" => {
                self.shards(&words)
            }
            _ => self.clerk(&words),
        };
        self.table.check().unwrap();
        let changes = self.table.tree_mut().drain();
        output.extend(changes.iter().map(syntax::change));
        output
    }

    pub(super) fn session(&self, name: &str) -> SessionId {
        *self.names.get(name).unwrap_or_else(|| panic!("unknown session {name}"))
    }

    pub(super) fn name(&self, session: SessionId) -> String {
        let found = self.names.iter().rev().find(|(_, id)| **id == session);
        found.map_or_else(|| session.0.to_string(), |(name, _)| name.clone())
    }

    /// Applies a command, and formats the reply and the events.
    pub(super) fn run(&mut self, command: Command) -> Vec<String> {
        self.table_reply(command).1
    }

    /// Like [`Interpreter::run`], and also returns the raw reply.
    pub(super) fn table_reply(&mut self, command: Command) -> (Reply, Vec<String>) {
        let reply = self.table.handle(command.clone());
        self.last = Some(command);
        let formatted_reply = syntax::reply(&reply, |session| self.name(session));
        let mut output: Vec<String> = formatted_reply.into_iter().collect();
        for (session, event) in self.table.drain() {
            if let Some(clerk) = self.clerks.get_mut(&session) {
                clerk.streams.entry(self.shard).or_default().push_back(event);
            } else {
                output.push(self.format_event(session, &event));
            }
        }
        (reply, output)
    }

    fn format_event(&self, session: SessionId, event: &Event) -> String {
        format!("{}: {}", self.name(session), syntax::event(event, |s| self.name(s)))
    }

    fn open(&mut self, words: &[&str]) -> Vec<String> {
        let flag = |flag: &str| words.contains(&flag);
        let mut output = Vec::new();
        for name in words.iter().filter(|word| !["no-recovery", "replace"].contains(word)) {
            self.next += 1;
            let client = Client {
                owner: name.trim_end_matches('\'').to_string(),
                host: String::new(),
                kind: Kind::Mount,
                able: !flag("no-recovery"),
                nonce: self.next,
            };
            let before: Vec<SessionId> = self.table.live_sessions().collect();
            let mut lines = self.run(Command::Open { client, replace: flag("replace") });
            let session =
                self.table.live_sessions().find(|session| !before.contains(session)).unwrap();
            self.names.insert((*name).to_owned(), session);
            lines.remove(0);
            output.extend(lines);
            let listening = self.table.listen(session);
            output.extend(listening[1..].iter().map(|event| self.format_event(session, event)));
        }
        output
    }

    fn listen(&mut self, name: &str) -> Vec<String> {
        let session = self.session(name);
        let events = self.table.listen(session);
        events.iter().map(|event| self.format_event(session, event)).collect()
    }

    fn parts(&self, session: SessionId, within: Span) -> Vec<Held> {
        let cut = |held: Held| held.span.intersection(within).map(|span| Held { span, ..held });
        self.table.held_by(session).into_iter().filter_map(cut).collect()
    }

    fn ask(&mut self, words: &[&str]) -> Vec<String> {
        let session = self.session(words[1]);
        self.next += 1;
        let ticket = Ticket(self.next);
        let asks = match words[0] {
            "get" => {
                let need = syntax::span(words[2]);
                let extended = words.iter().position(|word| *word == "extend");
                let extended = extended.map_or(need, |at| syntax::span(words[at + 1]));
                let wait = !words.contains(&"try");
                let mode = syntax::mode(words[3]);
                vec![LockOp::Acquire(Acquire { ticket, need, wish: extended, mode, wait })]
            }
            "hint" => {
                let names = words[2].split(',').map(syntax::name).collect();
                vec![LockOp::Hint { ticket, names, mode: syntax::mode(words[3]) }]
            }
            "release" => self
                .parts(session, syntax::span(words[2]))
                .into_iter()
                .map(LockOp::Release)
                .collect(),
            "downgrade" => self
                .parts(session, syntax::span(words[2]))
                .into_iter()
                .map(LockOp::Downgrade)
                .collect(),
            "enable-recovery" => vec![LockOp::Able],
            "advisory" => {
                let (claim, wait_mode) = syntax::claim(words);
                vec![LockOp::Claim { ticket, claim, patience: wait_mode }]
            }
            _ => vec![LockOp::Cancel(Ticket(words[2].trim_start_matches('t').parse().unwrap()))],
        };
        let seq = Seq(self.next);
        // Scripted sessions know every move.
        let known_moves = self.table.view().into_iter().flat_map(|view| view.here);
        let known_moves = known_moves.map(|(group, by)| LockOp::At(group, by));
        let asks = known_moves.filter(|_| words[0] != "enable-recovery").chain(asks).collect();
        self.run(Command::Batch { session, seq, asks })
    }

    fn node(&mut self, words: &[&str]) -> Vec<String> {
        let session = self.session(words[1]);
        let path = NodePath::new(words[2]).unwrap();
        let version = words.iter().find_map(|word| word.strip_prefix("v="));
        let version = version.map(|version| version.parse().unwrap());
        let data = || words[3].trim_matches('"').to_owned().into();
        let op = match words[0] {
            "create" => {
                let make = CreateOptions {
                    ephemeral: words.contains(&"ephemeral"),
                    sequential: words.contains(&"sequential"),
                };
                Op::Create { path, data: data(), make, version }
            }
            "set" => Op::Set { path, data: data(), version },
            _ => Op::Delete { path, version },
        };
        self.next += 1;
        self.run(Command::Tree { session, seq: Seq(self.next), ops: vec![op] })
    }

    fn read(&self, path: &str) -> Vec<String> {
        let path = NodePath::new(path).unwrap();
        let ask = |what| self.table.tree().read(&Query { path: path.clone(), what, version: None });
        match (ask(QueryKind::Data), ask(QueryKind::Children)) {
            (Ok(mut node), Ok(with)) => {
                node.children = with.children;
                vec![syntax::node(&node, |session| self.name(session))]
            }
            (Err(refusal), _) | (_, Err(refusal)) => vec![refusal.to_string()],
        }
    }

    fn held(&self) -> Vec<String> {
        let rows = self.table.list_sessions();
        let row = |row: &crate::protocol::message::SessionRow| {
            let state = match (row.live, row.recoverer) {
                (true, _) => String::new(),
                (false, Some(by)) => format!(" (dead, {} recovers it)", self.name(by)),
                (false, None) => " (dead, no recoverer)".to_owned(),
            };
            let all = syntax::all(&self.table.held_by(row.session));
            format!("{}{state}: {all}", self.name(row.session))
        };
        rows.iter().map(row).collect()
    }

    fn claims(&self) -> Vec<String> {
        let rows = self.table.list_locks(&|_| Duration::ZERO, &|_| Duration::ZERO).claims;
        let row = |row: &crate::protocol::advisory::AdvisoryLockRow| {
            let claim = &row.claim;
            let verb = if row.waits { "waits for" } else { "has" };
            let (what, file) = (syntax::format_byte_range(claim.stretch), claim.file);
            let mode = claim.mode.map_or("nothing", syntax::format_mode);
            let who = self.name(row.session);
            format!("{} of {who} {verb} {what} of file {file} {mode}", claim.by.0)
        };
        rows.iter().map(row).collect()
    }

    fn waiting(&self) -> Vec<String> {
        let none = |_| Duration::ZERO;
        let none_of = |_| Duration::ZERO;
        let rows = self.table.list_locks(&none, &none_of);
        let row = |row: &crate::protocol::message::WaiterRow| {
            let on: Vec<String> = row.on.iter().map(|session| self.name(*session)).collect();
            let (need, mode) = (syntax::format_span(row.need), syntax::format_mode(row.mode));
            format!("{} for {need} {mode}, which {} holds", self.name(row.session), on.join(" "))
        };
        rows.waiters.iter().map(row).collect()
    }
}
