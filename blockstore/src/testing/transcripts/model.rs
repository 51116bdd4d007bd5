//! The cluster model that runs the transcripts: a map, and servers that store one group.

use std::collections::BTreeMap;

use world::Address;

use crate::{
    chain::{
        Admission, Delivery, Machine, Phase,
        reconcile::{Inventory, Transfer, authoritative, plan},
    },
    disk::{BLOCK, Fence, PAGE, Space},
    ids::{
        BlockId, BlockVersion, ChainVersion, Group, GroupBits, Incarnation, Order, Sequence,
        ServerId,
    },
    map::{
        Change as MapChange,
        machine::{Command, MAIN, Map},
    },
    protocol::{
        link::{KnownVersions, Member, Registration, ReplicaState, RestartState},
        message::{BlockContent, Change, Discard, Ticket, Write, Writer},
        mutation::Mutation,
    },
};

const GROUP: Group = Group(0);

/// A modelled block server.
struct Server {
    incarnation: u64,
    /// Log2 of the number of groups that the server knows. The model follows group 0.
    bits: u8,
    machine: Machine,
    known: KnownVersions,
    /// The blocks in memory, including uncommitted changes.
    blocks: Blocks,
    /// The committed blocks.
    disk: Blocks,
    /// Applied mutations that the server may still have to forward.
    log: BTreeMap<Order, (Ticket, Change)>,
}

type Blocks = BTreeMap<BlockId, BlockVersion>;

impl Server {
    fn inventory(&self) -> Inventory {
        Inventory { blocks: self.blocks.clone(), tombstones: self.machine.tombstones() }
    }

    fn install(&mut self, block: BlockId, content: &BlockContent) {
        if content.pages == 0 {
            self.blocks.remove(&block);
        } else {
            self.blocks.insert(block, content.version);
        }
    }
}

#[derive(Default)]
pub(super) struct Model {
    map: Map,
    servers: BTreeMap<u64, Server>,
    starts: u128,
}

fn number(word: Option<&&str>) -> u64 {
    word.unwrap().parse().unwrap()
}

fn block(number: u64) -> BlockId {
    BlockId { volume: MAIN, block: number }
}

fn at(version: BlockVersion) -> String {
    if version == BlockVersion::default() {
        return "nothing".to_owned();
    }
    format!("{}.{}", version.chain.0, version.order.0)
}

impl Model {
    /// Executes one step and returns its output.
    pub(super) fn step(&mut self, line: &str) -> Vec<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let id = || number(words.get(1));
        match words[0] {
            "format" => self.format(id(), number(words.get(3)) as u8),
            "start" => self.start(id(), words[2]),
            "expire" => self.expire(&words[1..]),
            "skip" | "abandon" | "replace" => self.give_up_on(words[0], id()),
            "split" => self.handle(Command::Split(GroupBits(self.map.bits + 1))),
            "add" => self.change(MapChange::Add {
                server: ServerId(id()),
                weight: 100,
                domain: String::new(),
            }),
            "domain" => self.change(MapChange::Set {
                server: ServerId(id()),
                weight: None,
                domain: Some(words.get(2).unwrap_or(&"").to_string()),
            }),
            "drain" => self.change(MapChange::Drain(ServerId(id()))),
            "remove" => self.change(MapChange::Remove(ServerId(id()))),
            "copies" => self.change(MapChange::Replicate(id() as u8)),
            "update" => {
                words[1..].iter().flat_map(|id| self.apply_update(id.parse().unwrap())).collect()
            }
            "resync" => self.resync(id(), &words[2..]),
            "backfill" => self.backfill(id()),
            "write" | "discard" => self.mutate(words[0], id(), &words[2..]),
            "forward" => self.forward(id(), number(words.get(2)), number(words.get(3))),
            "ack" => self.ack(id(), number(words.get(2))),
            "commit" => self.commit(id()),
            "read" => vec![self.read(id(), number(words.get(2)), number(words.get(3)))],
            "confirm" => vec![self.confirm(id(), number(words.get(2)))],
            "show" => vec![self.show()],
            other => panic!("no such step: {other}"),
        }
    }

    fn handle(&mut self, command: Command) -> Vec<String> {
        match self.map.handle(command) {
            Ok(_) => vec![self.show()],
            Err(error) => vec![format!("refused: {error}")],
        }
    }

    fn show(&self) -> String {
        let row = &self.map.rows[0];
        let replica = |replica: &crate::map::machine::Replica| {
            let mark = match (replica.state, replica.leaving) {
                (ReplicaState::Serving, false) => "",
                (ReplicaState::Serving, true) => " (to leave)",
                (ReplicaState::Stale, _) => " stale",
                (ReplicaState::Syncing, _) => " syncing",
                (ReplicaState::Leaving, _) => " leaving",
            };
            format!("{}{mark}", replica.server)
        };
        let chain: Vec<String> = row.chain.iter().map(replica).collect();
        let spare: Vec<String> = row
            .spare
            .iter()
            .map(|id| {
                let up = self.map.servers.get(id).is_some_and(|server| server.up);
                format!("{id} {}", if up { "waiting" } else { "offline" })
            })
            .collect();
        let status = if row.in_sync { "in sync" } else { "needs resync" };
        let outside =
            if spare.is_empty() { String::new() } else { format!("; {}", spare.join(", ")) };
        format!(
            "chain {} [{}] {status}, intact since {}{outside}",
            row.version.0,
            chain.join(", "),
            row.intact.0
        )
    }

    fn format(&mut self, servers: u64, copies: u8) -> Vec<String> {
        let ids = (1..=servers).map(ServerId).collect();
        let (replication, bits) = (copies, GroupBits(0));
        self.map.handle(Command::Format { cluster: 7, servers: ids, replication, bits }).unwrap();
        for id in 1..=servers {
            self.start(id, "clean");
        }
        for id in 1..=servers {
            self.apply_update(id);
        }
        vec![self.show()]
    }

    fn start(&mut self, id: u64, restart_state: &str) -> Vec<String> {
        let restart_state = match restart_state {
            "clean" => RestartState::Clean,
            "unbroken" => RestartState::Unbroken,
            "lost" => RestartState::Lost,
            "empty" => RestartState::Nothing,
            other => panic!("unknown restart state: {other}"),
        };
        self.starts += 1;
        let registration = Registration {
            server: ServerId(id),
            directory: u128::from(id),
            start: self.starts,
            address: Address::Unix(format!("/{id}").into()),
            past: restart_state,
            space: Space::default(),
        };
        let incarnation = match self.map.handle(Command::Register(registration)) {
            Ok(incarnation) => incarnation,
            Err(error) => return vec![format!("refused: {error}")],
        };
        let old = self.servers.remove(&id);
        let server = match (old, restart_state) {
            (Some(mut old), RestartState::Unbroken) => {
                old.machine.set_incarnation(Incarnation(incarnation));
                Server { incarnation, known: KnownVersions::default(), ..old }
            }
            (old, _) => {
                let disk = old.map_or_else(Blocks::new, |old| old.disk);
                let machine = Machine::new(ServerId(id), Incarnation(incarnation));
                let (known, log, bits) = (KnownVersions::default(), BTreeMap::new(), self.map.bits);
                Server { incarnation, bits, machine, known, blocks: disk.clone(), disk, log }
            }
        };
        self.servers.insert(id, server);
        vec![self.show()]
    }

    /// Expires the leases of all these servers at once.
    fn expire(&mut self, ids: &[&str]) -> Vec<String> {
        let latest = |id: &&str| {
            let server = ServerId(number(Some(id)));
            (server, self.map.servers[&server].incarnation)
        };
        self.handle(Command::Expire(ids.iter().map(latest).collect()))
    }

    fn give_up_on(&mut self, what: &str, id: u64) -> Vec<String> {
        let server = ServerId(id);
        let incarnation = self.map.servers[&server].incarnation;
        self.handle(match what {
            "skip" => Command::Skip { server, incarnation },
            "abandon" => Command::Abandon { server, incarnation },
            _ => Command::Replace { server, incarnation },
        })
    }

    fn change(&mut self, change: MapChange) -> Vec<String> {
        self.handle(Command::Change(change))
    }

    fn apply_update(&mut self, id: u64) -> Vec<String> {
        let server = self.servers.get_mut(&id).unwrap();
        let update = self.map.update_for(ServerId(id), server.known);
        server.known = update.known;
        if server.bits != update.bits.0 {
            server.bits = update.bits.0;
            server.machine = server.machine.split();
        }
        for chain in update.chains.into_iter().filter(|chain| chain.group == GROUP) {
            if server.machine.install(chain) {
                server.log.clear();
            }
        }
        let phase = match server.machine.phase() {
            Phase::Out => "is out",
            Phase::Joining => "awaits backfill",
            Phase::Leaving => "leaves",
            Phase::Resyncing => "awaits resync",
            Phase::Serving if server.machine.is_head() => "serves as the head",
            Phase::Serving => "serves",
        };
        vec![format!("{id} at {} {phase}", server.machine.version().0)]
    }

    /// Runs a resync as `server::resync` does, and reports it to the map. With `halfway`, only
    /// copies the blocks. With `but SERVER`, that member misses the final request, and nothing is
    /// reported.
    fn resync(&mut self, id: u64, words: &[&str]) -> Vec<String> {
        let head = &self.servers[&id].machine;
        if !head.is_head() || head.phase() != Phase::Resyncing {
            return vec![format!("{id} has nothing to resync")];
        }
        let config = head.chain().unwrap().clone();
        let version = config.version;
        for member in &config.members {
            let state = self.servers.get(&member.server.0);
            let knows_version = state.is_some_and(|server| {
                server.incarnation == member.incarnation.0
                    && server.machine.check_version(version).is_ok()
            });
            let up = self.map.check_incarnation(member.server, member.incarnation).is_ok();
            if !knows_version || !up {
                return vec![format!("{} does not know version {}", member.server, version.0)];
            }
        }
        let states: Vec<ReplicaState> =
            config.members.iter().map(|member| member.standing).collect();
        let inventories: Vec<Inventory> = config
            .members
            .iter()
            .map(|member| self.servers[&member.server.0].inventory())
            .collect();
        let authoritative = authoritative(&states);
        if authoritative.is_empty() {
            return vec!["no member has the data".to_owned()];
        }
        let mut output = Vec::new();
        for transfer in plan(&states, &inventories) {
            let name = |position: &usize| config.members[*position].server.to_string();
            let to: Vec<String> = transfer.to.iter().map(name).collect();
            let content = self.content(config.members[transfer.from[0]].server, &transfer);
            let prefix = if content.pages == 0 { "nothing since " } else { "" };
            let prefix = if transfer.version == BlockVersion::default() { "" } else { prefix };
            output.push(format!(
                "block {} becomes {prefix}{} on {}",
                transfer.block.block,
                at(transfer.version),
                to.join(", ")
            ));
            for position in &transfer.to {
                self.deliver(&config.members[*position], transfer.block, content.clone());
            }
        }
        if words.first() == Some(&"halfway") {
            return output;
        }
        let records: Vec<_> = authoritative
            .iter()
            .flat_map(|position| {
                self.servers[&config.members[*position].server.0].machine.dedup_records()
            })
            .collect();
        let skipped = words.get(1).map(|word| number(Some(word)));
        for member in config.serving().filter(|member| skipped != Some(member.server.0)) {
            let server = self.servers.get_mut(&member.server.0).unwrap();
            for (block, content) in server.machine.finish_resync(version, &records).unwrap() {
                server.install(block, &content);
            }
            server.disk = server.blocks.clone();
            server.machine.serve(version).unwrap();
        }
        if skipped.is_some() {
            return output;
        }
        let (server, incarnation) = (ServerId(id), Incarnation(self.servers[&id].incarnation));
        let groups = vec![(GROUP, version)];
        output.extend(self.handle(Command::Resynced { server, incarnation, groups }));
        output
    }

    /// The content of a block on the source of a transfer.
    fn content(&self, from: ServerId, transfer: &Transfer) -> BlockContent {
        let exists = self.servers[&from.0].blocks.contains_key(&transfer.block);
        let version = transfer.version;
        BlockContent { version, pages: u16::from(exists), ..BlockContent::default() }
    }

    fn deliver(&mut self, member: &Member, block: BlockId, content: BlockContent) {
        let server = self.servers.get_mut(&member.server.0).unwrap();
        if let Some(content) = server.machine.stage(block, content) {
            server.install(block, &content);
        }
    }

    /// Backfills the joiner and reports it as ready.
    fn backfill(&mut self, id: u64) -> Vec<String> {
        let head = &self.servers[&id].machine;
        let Some(joiner) = head.chain().and_then(|chain| chain.joiner.clone()) else {
            return vec!["no joiner".to_owned()];
        };
        let version = head.version();
        let target = &self.servers[&joiner.server.0];
        if target.machine.check_version(version).is_err()
            || target.machine.phase() != Phase::Joining
        {
            return vec![format!("{} does not know that it is the joiner", joiner.server)];
        }
        let inventories = [self.servers[&id].inventory(), target.inventory()];
        let mut output = Vec::new();
        for transfer in plan(&[ReplicaState::Serving, ReplicaState::Syncing], &inventories) {
            let (block, version) = (transfer.block, transfer.version);
            output.push(format!(
                "block {} goes to {}: {}",
                block.block,
                joiner.server,
                at(version)
            ));
            let content = self.content(ServerId(id), &transfer);
            self.deliver(&joiner, block, content);
        }
        let (server, incarnation) = (ServerId(id), Incarnation(self.servers[&id].incarnation));
        let groups = vec![(GROUP, version, joiner.server)];
        output.extend(self.handle(Command::Ready { server, incarnation, groups }));
        output
    }

    /// `write SERVER SEQUENCE BLOCK [at CHAIN] [if VERSION.ORDER] [by SESSION] [fenced]`
    fn mutate(&mut self, what: &str, id: u64, words: &[&str]) -> Vec<String> {
        let after = |key: &str| {
            words.iter().position(|word| *word == key).map(|position| words[position + 1])
        };
        let (sequence, number_of) = (number(words.first()), number(words.get(1)));
        let server = self.servers.get_mut(&id).unwrap();
        let version = match after("at") {
            Some(version) => ChainVersion(version.parse().unwrap()),
            None => server.machine.version(),
        };
        let condition = after("if").map(|text| {
            let (chain, order) = text.split_once('.').unwrap();
            BlockVersion {
                chain: ChainVersion(chain.parse().unwrap()),
                order: Order(order.parse().unwrap()),
            }
        });
        let session = Fence(after("by").map_or(1, |session| session.parse().unwrap()));
        let writer = Writer { session, client: 1 };
        let ticket = Ticket { writer, sequence: Sequence(sequence), floor: Sequence(1) };
        let change = change(what, number_of, condition);
        let blocks = &server.blocks;
        let version_of = |block: BlockId| Ok(blocks.get(&block).copied().unwrap_or_default());
        let fenced = words.contains(&"fenced");
        match server.machine.admit(
            version,
            &ticket,
            &Mutation::Data(change.clone()),
            fenced,
            version_of,
        ) {
            Admission::New(order) => {
                apply(server, version, order, &change);
                server.log.insert(order, (ticket, change));
                vec![format!("{id} orders it as {}.{}", version.0, order.0)]
            }
            Admission::Wait(order) => vec![format!("in flight as {}.{}", version.0, order.0)],
            Admission::Done => vec!["already done".to_owned()],
            Admission::Refused(refusal) => vec![format!("refused: {refusal}")],
        }
    }

    fn forward(&mut self, from: u64, to: u64, order: u64) -> Vec<String> {
        let order = Order(order);
        let version = self.servers[&from].machine.version();
        let Some((ticket, change)) = self.servers[&from].log.get(&order).cloned() else {
            return vec![format!("{from} has no such mutation")];
        };
        let server = self.servers.get_mut(&to).unwrap();
        vec![match server.machine.receive(version, order, &ticket, &Mutation::Data(change.clone()))
        {
            Delivery::Apply => {
                apply(server, version, order, &change);
                server.log.insert(order, (ticket, change));
                format!("{to} applies {}.{}", version.0, order.0)
            }
            Delivery::Early => "an earlier mutation is missing".to_owned(),
            Delivery::Duplicate => "duplicate".to_owned(),
            Delivery::Refused(refusal) => format!("refused: {refusal}"),
        }]
    }

    fn ack(&mut self, id: u64, order: u64) -> Vec<String> {
        let server = self.servers.get_mut(&id).unwrap();
        let version = server.machine.version();
        if server.machine.is_unacknowledged(version, Order(order)) {
            server.machine.acknowledge(version, Order(order));
        } else {
            server.machine.reached_tail(Order(order));
        }
        Vec::new()
    }

    fn commit(&mut self, id: u64) -> Vec<String> {
        let server = self.servers.get_mut(&id).unwrap();
        server.disk = server.blocks.clone();
        Vec::new()
    }

    /// Reads a block as a client that has chain version `version`.
    fn read(&self, id: u64, version: u64, number: u64) -> String {
        let server = &self.servers[&id];
        if let Err(refusal) = server.machine.check_serving(ChainVersion(version)) {
            return format!("refused: {refusal}");
        }
        let (machine, offset) = (&server.machine, number * BLOCK);
        if !machine.is_tail()
            && let Some(order) = machine.dirty(MAIN, offset, PAGE as u32)
        {
            return format!("asks the tail whether it has {}", order.0);
        }
        at(server.blocks.get(&block(number)).copied().unwrap_or_default())
    }

    fn confirm(&mut self, id: u64, session: u64) -> String {
        let server = self.servers.get_mut(&id).unwrap();
        let quiet = server.machine.can_confirm_fence(Fence(session));
        format!("{id} {}", if quiet { "confirms the fence" } else { "has a mutation in flight" })
    }
}

fn change(what: &str, number: u64, condition: Option<BlockVersion>) -> Change {
    if what == "discard" {
        return Change::Discard(Discard { volume: MAIN, offset: number * BLOCK, length: BLOCK });
    }
    Change::Write(Write {
        volume: MAIN,
        offset: number * BLOCK,
        durable: false,
        condition,
        sums: Vec::new(),
        body: vec![0; PAGE as usize].into(),
    })
}

fn apply(server: &mut Server, chain: ChainVersion, order: Order, change: &Change) {
    match change {
        Change::Write(write) => {
            let id = BlockId::containing(write.volume, write.offset);
            server.blocks.insert(id, BlockVersion { chain, order });
        }
        Change::Discard(discard) => {
            server.blocks.remove(&BlockId::containing(discard.volume, discard.offset));
        }
    }
}
