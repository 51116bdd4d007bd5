//! Memory use and work with many ranges and waiters.

use super::{Table, visits};
use crate::{
    Held, Mode, Name, SessionId, Span,
    protocol::message::{Acquire, Client, Command, Kind, LockOp, Reply, Seq, Ticket},
};

/// The most visits for one grant. A scan of the waiters takes at least a thousand in these tests.
const MAX_VISITS_PER_GRANT: u64 = 100;

struct Fixture {
    table: Table,
    seq: u64,
}

fn span(start: u64, len: u64) -> Span {
    Span::new(Name(start), Name(start + len)).unwrap()
}

fn acquire(ticket: u64, need: Span, mode: Mode) -> LockOp {
    LockOp::Acquire(Acquire { ticket: Ticket(ticket), need, wish: need, mode, wait: true })
}

impl Fixture {
    fn new(sessions: u64) -> Self {
        let mut table = Table::new();
        for number in 1..=sessions {
            let (owner, host) = (number.to_string(), String::new());
            let client = Client { owner, host, kind: Kind::Mount, able: true, nonce: number };
            table.handle(Command::Open { client, replace: false });
        }
        Self { table, seq: 0 }
    }

    fn ask(&mut self, session: u64, asks: Vec<LockOp>) {
        self.seq += 1;
        let (session, seq) = (SessionId(session), Seq(self.seq));
        assert_eq!(self.table.handle(Command::Batch { session, seq, asks }), Reply::Done);
    }

    fn release(&mut self, session: u64, within: Span) {
        let held = self.table.held_by(SessionId(session));
        let part = |held: Held| held.span.intersection(within).map(|span| Held { span, ..held });
        self.ask(session, held.into_iter().filter_map(part).map(LockOp::Release).collect());
    }
}

/// Resident bytes of this process.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmRSS:");
    words.nth(1).unwrap().parse::<usize>().unwrap() * 1024
}

#[test]
fn ten_million_ranges_fit_in_a_gibibyte() {
    const RANGES: u64 = 1_000_000;
    let mut fixture = Fixture::new(4);
    let before = resident();
    for batch in 0..RANGES / 1000 {
        let one =
            |number: u64| acquire(number, span((batch * 1000 + number) * 2, 1), Mode::Exclusive);
        fixture.ask(batch % 4 + 1, (0..1000).map(one).collect());
    }
    let each = resident().saturating_sub(before) as u64 / RANGES;
    eprintln!("{each} bytes per range");
    assert!(each * 10_000_000 < 1 << 30, "{each} bytes per range");
}

#[test]
fn serving_many_ranges_is_not_quadratic() {
    let mut fixture = Fixture::new(11);
    fixture.ask(1, vec![acquire(0, span(0, 1_000_000), Mode::Exclusive)]);
    for session in 2..=11 {
        let one = |n: u64| acquire(n, span(session * 10_000 + n, 1), Mode::Exclusive);
        fixture.ask(session, (0..10_000).map(one).collect());
    }
    let visits = visits::during(|| fixture.release(1, span(0, 1_000_000)));
    assert!((100_000..100_000 * MAX_VISITS_PER_GRANT).contains(&visits), "{visits} visits");
    let held: usize = (2..=11).map(|s| fixture.table.held_by(SessionId(s)).len()).sum();
    assert_eq!(held, 100_000);
    fixture.table.check().unwrap();
}

#[test]
fn serving_one_hot_name_is_not_quadratic() {
    const MANY: u64 = 2_000;
    let mut fixture = Fixture::new(MANY);
    for session in 1..=MANY {
        fixture.ask(session, vec![acquire(1, span(7, 1), Mode::Exclusive)]);
    }
    let visits = visits::during(|| {
        for session in 1..=1000 {
            fixture.release(session, span(7, 1));
            assert_eq!(fixture.table.held_by(SessionId(session + 1)).len(), 1, "in order");
        }
    });
    assert!((1000..1000 * MAX_VISITS_PER_GRANT).contains(&visits), "{visits} visits");
}
