//! Interprets transcript commands on a cluster of members, disks and messages in flight.
//!
//! | Command | Effect |
//! |---|---|
//! | `group N [OPTION=VALUE...]` | creates N stopped members; `Cluster::group` has the options |
//! | `join N...` | adds stopped members that have no configuration |
//! | `stored N term=T [vote=V] [TERM...]` | sets the contents of N's disk; `same` keeps the log |
//! | `start [N...]`, `crash N...` | starts all or some members; a crash loses unsynced writes |
//! | `wipe N` | erases the disk of the stopped member N, which restarts as rebuilding |
//! | `image N`, `restore N` | copies N's disk; puts that copy back while N is stopped |
//! | `query N`, `answer N` | N fetches its leader's status; N checks the status that it last fetched |
//! | `timeout N` | advances time to N's deadline and wakes N |
//! | `pass MS` | advances time |
//! | `tick N TIMES` | repeats `timeout N` and `deliver` |
//! | `clock N MS` | makes N's clock jump |
//! | `deliver [A->B...] [count=C]` | delivers messages and their replies, on all or some links |
//! | `drop [A->B...]` | drops the messages in flight |
//! | `late A->B`, `arrive` | delays the oldest message; puts delayed messages back in flight |
//! | `cut N...`, `cut A->B...`, `heal` | partitions members or links; removes all partitions |
//! | `hold N`, `step N`, `sync N` | suspends N's syncs; syncs once; resumes syncs |
//! | `damage N` | corrupts the next checkpoint that N receives |
//! | `unreadable N` | toggles whether N's checkpoint reads fail |
//! | `propose N TEXT...` | proposes commands |
//! | `read N [COUNT]`, `lease N [COUNT]` | starts quorum reads or lease reads |
//! | `change N ID... [+ ID...]` | changes the group to these voters and learners |
//! | `transfer N TO` | transfers leadership |
//! | `checkpoint N` | takes a checkpoint at N's applied index |
//! | `status` | prints the status of all members |
//! | `quiet COMMAND` | runs the command and discards its output |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use raft::{
    Config, Configuration, Effect, Entry, Event, Index, MemberId, Message, Node, Payload, ReadMode,
    Status, Term, Ticket, codec,
};

use super::describe;
use super::member::Member;

#[derive(Default)]
pub(crate) struct Cluster {
    now: Duration,
    config: Option<Config>,
    members: BTreeMap<u64, Member>,
    in_flight: Vec<Message>,
    delayed: Vec<Message>,
    cut: BTreeSet<(u64, u64)>,
    /// By follower: the status that it fetched from its leader.
    fetched: BTreeMap<u64, Status>,
    /// Whether members guard their votes, as those of a real host do.
    is_guarded: bool,
    ticket: u64,
    output: Vec<String>,
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is not a number"))
}

fn option(words: &[&str], name: &str) -> Option<u64> {
    words.iter().find_map(|w| w.strip_prefix(name)?.strip_prefix('=')).map(number)
}

fn numbers(words: &[&str]) -> Vec<u64> {
    words.iter().filter(|w| !w.contains(['=', '>'])).map(|w| number(w)).collect()
}

fn links(words: &[&str]) -> Vec<(u64, u64)> {
    let pairs = words.iter().filter_map(|w| w.split_once("->"));
    pairs.map(|(a, b)| (number(a), number(b))).collect()
}

impl Cluster {
    pub(crate) fn play(&mut self, command: &str) -> Vec<String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        self.command(&words);
        std::mem::take(&mut self.output)
    }

    fn command(&mut self, words: &[&str]) {
        let (verb, rest) = words.split_first().expect("a command has a verb");
        match *verb {
            "quiet" => {
                self.command(rest);
                self.output.clear();
            }
            "group" => self.group(rest),
            "stored" => self.stored(rest),
            "join" => {
                let more = numbers(rest);
                self.members.extend(more.into_iter().map(|id| (id, Member::default())));
            }
            "start" => self.start(rest),
            "crash" => self.crash(rest),
            "timeout" => self.timeout(number(rest[0])),
            "pass" => self.now += Duration::from_millis(number(rest[0])),
            "tick" => {
                for _ in 0..number(rest[1]) {
                    self.timeout(number(rest[0]));
                    self.deliver(&[]);
                }
            }
            "deliver" => self.deliver(rest),
            "drop" => {
                let links = links(rest);
                self.in_flight.retain(|m| !is_selected(&links, m));
            }
            "late" => {
                let links = links(rest);
                let at = self.in_flight.iter().position(|m| is_selected(&links, m));
                let message = self.in_flight.remove(at.expect("a message on this link"));
                self.delayed.push(message);
            }
            "arrive" => self.in_flight.append(&mut self.delayed),
            "cut" => self.cut(rest),
            "heal" => self.cut.clear(),
            "propose" | "read" | "lease" | "change" | "transfer" => self.client(verb, rest),
            "checkpoint" => {
                let member = self.member(number(rest[0]));
                let applied = member.node.as_ref().expect("a member that is up").status().applied;
                let taken = member.checkpoint(applied);
                self.event(number(rest[0]), taken);
                self.drain(number(rest[0]));
            }
            "query" => self.query(number(rest[0])),
            "answer" => self.answer(number(rest[0])),
            "status" => self.status(),
            _ => self.disk(verb, number(rest[0]), rest),
        }
    }

    fn disk(&mut self, verb: &str, id: u64, rest: &[&str]) {
        let member = self.member(id);
        match verb {
            "hold" => member.sync_held = true,
            "sync" => self.sync(id, false),
            "step" => self.sync(id, true),
            "wipe" => member.wipe(),
            "image" => member.image = (member.stored.clone(), member.data.clone()),
            "restore" => (member.stored, member.data) = member.image.clone(),
            "damage" => member.corrupt_next = true,
            "unreadable" => member.unreadable = !member.unreadable,
            "clock" => member.clock_offset_ms += rest[1].parse::<i64>().expect("milliseconds"),
            _ => panic!("unknown command {verb}"),
        }
    }

    fn client(&mut self, verb: &str, rest: &[&str]) {
        let id = number(rest[0]);
        match verb {
            "propose" => {
                for text in &rest[1..] {
                    let ticket = self.next_ticket();
                    let command = Bytes::copy_from_slice(text.as_bytes());
                    self.event(id, Event::Propose { ticket, command });
                }
            }
            "change" => {
                let mut lists = rest[1..]
                    .split(|word| *word == "+")
                    .map(|list| list.iter().map(|word| MemberId(number(word))).collect::<Vec<_>>());
                let target = Configuration {
                    voters: lists.next().unwrap_or_default(),
                    learners: lists.next().unwrap_or_default(),
                    ..Configuration::default()
                };
                let ticket = self.next_ticket();
                self.event(id, Event::Change { ticket, target });
            }
            "transfer" => {
                let (ticket, to) = (self.next_ticket(), MemberId(number(rest[1])));
                self.event(id, Event::Transfer { ticket, to });
            }
            _ => {
                let mode = if verb == "lease" { ReadMode::Lease } else { ReadMode::Quorum };
                for _ in 0..rest.get(1).map_or(1, |w| number(w)) {
                    let ticket = self.next_ticket();
                    self.event(id, Event::Read { ticket, mode });
                }
            }
        }
        self.drain(id);
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("the group has this member")
    }

    fn next_ticket(&mut self) -> Ticket {
        self.ticket += 1;
        Ticket(self.ticket)
    }

    fn group(&mut self, words: &[&str]) {
        let count = number(words[0]);
        let voters: Vec<MemberId> = (1..=count).map(MemberId).collect();
        let mut config = Config::new(MemberId(1), voters.clone());
        config.batch_bytes = option(words, "batch").map_or(10_000, |b| b as usize);
        config.keep = option(words, "keep").unwrap_or(0);
        config.chunk_bytes = option(words, "chunk").unwrap_or(1000);
        config.chunk_window = option(words, "chunks").unwrap_or(2);
        config.uncommitted_bytes = option(words, "limit").map_or(10_000, |b| b as usize);
        config.log_bytes = option(words, "log").map_or(1_000_000, |b| b as usize);
        config.catch_up_rounds = option(words, "rounds").map_or(10, |r| r as u32);
        self.config = Some(config);
        self.is_guarded = words.contains(&"guarded");
        self.members = (1..=count).map(|id| (id, Member::new(voters.clone()))).collect();
    }

    fn stored(&mut self, words: &[&str]) {
        let same = words.contains(&"same");
        let words: Vec<&str> = words.iter().copied().filter(|w| *w != "same").collect();
        let words = &words[..];
        let ids = numbers(words);
        let stored = &mut self.member(ids[0]).stored;
        stored.hard.term = Term(option(words, "term").expect("term="));
        stored.hard.vote = option(words, "vote").map(MemberId);
        if same {
            return;
        }
        stored.entries = (ids[1..].iter().zip(1..))
            .map(|(term, index)| Entry {
                index: Index(index),
                term: Term(*term),
                payload: Payload::Command(format!("old{index}").into()),
            })
            .collect();
    }

    fn start(&mut self, words: &[&str]) {
        let some = numbers(words);
        let ids = if some.is_empty() { self.members.keys().copied().collect() } else { some };
        for id in ids {
            let mut config = self.config.clone().expect("group first");
            let is_guarded = self.is_guarded;
            let member = self.member(id);
            member.begin();
            config.id = MemberId(id);
            config.voters.clone_from(&member.voters);
            let seed = 6 + member.starts;
            let mut node = Node::new(config, seed, member.stored.clone()).expect("a valid state");
            if is_guarded {
                node.guard_votes(member.starts > 1);
            }
            member.node = Some(node);
            // A node starts its election timer at the first event.
            self.event(id, Event::Wake);
            self.drain(id);
        }
    }

    fn crash(&mut self, words: &[&str]) {
        for id in numbers(words) {
            let member = self.member(id);
            member.node = None;
            member.sync_held = false;
            let lost = std::mem::take(&mut member.unsynced).len();
            if lost > 0 {
                self.output.push(format!("n{id} loses {lost} writes"));
            }
        }
    }

    fn timeout(&mut self, id: u64) {
        let member = self.member(id);
        let clock_offset_ms = member.clock_offset_ms;
        let node = member.node.as_ref().expect("a member that is up");
        let deadline = node.deadline().expect("the node has a deadline");
        self.now = self.now.max(shift(deadline, -clock_offset_ms));
        self.event(id, Event::Wake);
        self.drain(id);
    }

    fn cut(&mut self, words: &[&str]) {
        self.cut.extend(links(words));
        for id in numbers(words) {
            let others: Vec<u64> = self.members.keys().copied().filter(|o| *o != id).collect();
            self.cut.extend(others.into_iter().flat_map(|o| [(id, o), (o, id)]));
        }
    }

    fn deliver(&mut self, words: &[&str]) {
        let links = links(words);
        let mut left = option(words, "count").unwrap_or(1000);
        while left > 0
            && let Some(at) = self.in_flight.iter().position(|m| is_selected(&links, m))
        {
            left -= 1;
            let message = self.in_flight.remove(at);
            let link = (message.from.0, message.to.0);
            let up = self.members.get(&link.1).is_some_and(|a| a.node.is_some());
            if self.cut.contains(&link) || !up {
                self.output.push(format!("{} (lost)", describe::message(&message)));
                continue;
            }
            self.output.push(describe::message(&message));
            // Round-trip through the codec, as between processes.
            let message = codec::decode(codec::encode(&message)).expect("a valid message");
            self.event(link.1, Event::Received(message));
            self.drain(link.1);
        }
    }

    fn sync(&mut self, id: u64, sync_held: bool) {
        let member = self.member(id);
        member.sync_held = sync_held;
        for event in member.sync() {
            self.event(id, event);
        }
        self.drain(id);
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.member(id).node.as_mut().expect("a member that is up")
    }

    fn query(&mut self, id: u64) {
        let Some(leader) = self.node(id).leader_to_query() else {
            return self.output.push(format!("  n{id} lacks nothing"));
        };
        let status = self.node(leader.0).status();
        self.output.push(format!("  n{id} fetches the status of n{leader}"));
        self.fetched.insert(id, status);
    }

    fn answer(&mut self, id: u64) {
        let Status { term, configuration, followers, .. } = self.fetched[&id].clone();
        let matched = followers.iter().find(|f| f.id.0 == id).expect("a follower").matched;
        let rebuilds = self.node(id).check_rollback(term, &configuration, matched);
        let verdict = if rebuilds { "rebuilds" } else { "does not rebuild" };
        self.output
            .push(format!("  n{id} had acknowledged {matched} in term {term}, and {verdict}"));
        self.drain(id);
    }

    fn status(&mut self) {
        for (id, member) in &self.members {
            self.output.push(match &member.node {
                None => format!("n{id} down"),
                Some(node) => {
                    let terms: Vec<u64> = node.entries().map(|e| e.term.0).collect();
                    describe::status(
                        &node.status(),
                        &terms,
                        shift(self.now, member.clock_offset_ms),
                    )
                }
            });
        }
    }

    fn event(&mut self, id: u64, event: Event) {
        let now = shift(self.now, self.member(id).clock_offset_ms);
        self.member(id).node.as_mut().expect("a member that is up").handle(now, event);
    }

    fn drain(&mut self, id: u64) {
        while let Some(effect) = self.member(id).node.as_mut().and_then(Node::poll) {
            match effect {
                Effect::Send(message) => self.in_flight.push(message),
                other => {
                    self.output.push(format!("  n{id} {}", describe::effect(&other)));
                    if let Some(event) = self.member(id).execute(other) {
                        self.event(id, event);
                    }
                }
            }
        }
        if !self.member(id).sync_held && !self.member(id).unsynced.is_empty() {
            self.sync(id, false);
        }
    }
}

fn is_selected(links: &[(u64, u64)], message: &Message) -> bool {
    links.is_empty() || links.contains(&(message.from.0, message.to.0))
}

fn shift(time: Duration, by: i64) -> Duration {
    let by_millis = Duration::from_millis(by.unsigned_abs());
    if by < 0 { time.saturating_sub(by_millis) } else { time + by_millis }
}
