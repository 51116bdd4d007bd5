//! Transcript commands for shards. A group is identified by one of its segments.
//!
//! - `shards N [later]` sets the shard count and, without `later`, completes the resulting moves.
//! - `at K COMMAND` runs a command on shard K instead of the home shard.
//! - `move SEG to K` starts a move, and `where SEG` prints the placement.
//! - `probe SEG`, `freeze SEG`, `import SEG PIECES`, `drop SEG` and `placed SEG` are the steps of a
//!   move. `place SEG` runs all of them.
//! - `announce K` sends shard K a session update, and `retire` drops ended sessions.
//! - `recovery-locks S` prints a dead session's locks on this shard, and `seen S N` reports a grant
//!   number.

use super::interpreter::Interpreter;
use crate::{
    Grant, LockGroup, MoveId, Name, SessionId, Shard, Table,
    protocol::message::{
        Command, GroupCommand, GroupPart, GroupReply, GroupRow, LockOp, Reply, Seq,
    },
};

impl Interpreter {
    pub(super) fn shards(&mut self, words: &[&str]) -> Vec<String> {
        match words[0] {
            "shards" => self.grow(words[1].parse().unwrap(), words.get(2) == Some(&"later")),
            "at" => {
                let shard = Shard(words[1].parse().unwrap());
                self.at(shard, |interpreter| interpreter.play(&words[2..].join(" ")))
            }
            "move" => {
                let (group, to) = (of_segment(words[1]), Shard(words[3].parse().unwrap()));
                self.group(Shard::HOME, GroupCommand::Move { group, to }).1
            }
            "where" => {
                let row = self.row(of_segment(words[1]));
                let going =
                    row.moving.map(|(to, by)| format!(", going to {} by move {}", to.0, by.0));
                vec![format!("at {}{}", row.shard.0, going.unwrap_or_default())]
            }
            "announce" => self.news(Shard(words[1].parse().unwrap())),
            "retire" => {
                let ended = self.table.session_update(SessionId(0)).ended;
                self.group(Shard::HOME, GroupCommand::Ended(ended)).1
            }
            "recovery-locks" => {
                let locks = self.table.locks_to_recover(self.session(words[1]));
                vec![locks.map_or("not expired here".to_owned(), |locks| {
                    let held = super::syntax::all(&locks.held);
                    format!("{held} (newest #{})", locks.newest.0)
                })]
            }
            "seen" => {
                let session = self.session(words[1]);
                let asks = vec![LockOp::Seen(Grant(words[2].parse().unwrap()))];
                self.run(Command::Batch { session, seq: Seq(1_000), asks })
            }
            _ => self.step(words),
        }
    }

    /// Runs `play` on another shard.
    fn at<R>(&mut self, shard: Shard, play: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.shard;
        self.switch_to(shard);
        let result = play(self);
        self.switch_to(before);
        result
    }

    fn switch_to(&mut self, shard: Shard) {
        if shard != self.shard {
            let table = self.others.remove(&shard).expect("there is such a shard");
            let left = std::mem::replace(&mut self.table, table);
            self.others.insert(self.shard, left);
            self.shard = shard;
        }
    }

    fn group(&mut self, shard: Shard, command: GroupCommand) -> (GroupReply, Vec<String>) {
        let (reply, output) =
            self.at(shard, |interpreter| interpreter.table_reply(Command::Group(command)));
        let Reply::Group(reply) = reply else { panic!("{reply:?}") };
        (reply, output)
    }

    fn row(&self, group: LockGroup) -> GroupRow {
        let rows = self.table.assignment().groups;
        rows.into_iter().find(|row| row.group == group).unwrap()
    }

    fn grow(&mut self, shards: u32, later: bool) -> Vec<String> {
        for shard in (1..shards).map(Shard) {
            self.others.entry(shard).or_insert_with(|| Table::for_shard(shard));
        }
        let output = self.group(Shard::HOME, GroupCommand::Shards(shards)).1;
        for shard in (1..shards).map(Shard) {
            self.news(shard);
        }
        for row in self.table.assignment().groups {
            if !later {
                self.place(&row);
            }
        }
        output
    }

    fn news(&mut self, shard: Shard) -> Vec<String> {
        let mut after = SessionId(0);
        loop {
            let news = self.table.session_update(after);
            let until = news.until;
            let (reply, output) = self.group(shard, GroupCommand::News(news));
            let GroupReply::Met(met) = reply else { panic!("{reply:?}") };
            if met >= until {
                return output;
            }
            after = met;
        }
    }

    /// Runs all steps of a move and returns the resulting events.
    fn place(&mut self, row: &GroupRow) -> Vec<String> {
        let Some((to, by)) = row.moving else { return Vec::new() };
        let group = row.group;
        let mut part = GroupPart::probe();
        let mut output = Vec::new();
        loop {
            let (reply, mut events) = self.group(to, GroupCommand::Adopt { group, by, part });
            let GroupReply::Needs(from) = reply else {
                assert_eq!(reply, GroupReply::Done);
                output.append(&mut events);
                break;
            };
            let (frozen, _) = self.group(row.shard, GroupCommand::Freeze { group, by });
            assert_eq!(frozen, GroupReply::Done);
            part = self.export(row.shard, (group, by), from, usize::MAX);
        }
        self.group(row.shard, GroupCommand::Forget { group, by });
        self.group(Shard::HOME, GroupCommand::Placed { group, by });
        output
    }

    fn export(
        &mut self,
        from: Shard,
        (group, by): (LockGroup, MoveId),
        name: Name,
        limit: usize,
    ) -> GroupPart {
        self.at(from, |interpreter| interpreter.table.export(group, by, name, limit))
            .expect("the group is frozen")
    }

    /// Runs one step of a move. A transcript may order the steps freely.
    fn step(&mut self, words: &[&str]) -> Vec<String> {
        let group = of_segment(words[1]);
        let row = self.row(group);
        // Steps of a completed move can be repeated.
        let (to, by) = row.moving.unwrap_or((row.shard, row.by));
        match words[0] {
            "place" => self.place(&row),
            "probe" => {
                self.group(to, GroupCommand::Adopt { group, by, part: GroupPart::probe() }).1
            }
            "freeze" => self.group(row.shard, GroupCommand::Freeze { group, by }).1,
            "import" => {
                let part = GroupPart::probe();
                let (reply, output) = self.group(to, GroupCommand::Adopt { group, by, part });
                let GroupReply::Needs(name) = reply else { return output };
                let part = self.export(row.shard, (group, by), name, words[2].parse().unwrap());
                self.group(to, GroupCommand::Adopt { group, by, part }).1
            }
            "drop" => self.group(row.shard, GroupCommand::Forget { group, by }).1,
            "placed" => self.group(Shard::HOME, GroupCommand::Placed { group, by }).1,
            other => panic!("no such step: {other}"),
        }
    }
}

fn of_segment(word: &str) -> LockGroup {
    LockGroup::of(Name::new(0, word.parse().unwrap(), 0))
}
