//! Measures a lock table with very many ranges: its memory use, and how a checkpoint delays grants.

use std::{
    io,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use lockservice::{
    Mode, Name, SessionId, Span, Table,
    message::{Acquire, Client, Command, Kind, LockOp, Reply, Seq, Ticket},
};
use replica::StateMachine as _;

use crate::measure::resident_memory;

/// The results.
pub(super) struct Results {
    /// Resident memory of the ranges.
    pub(super) bytes: u64,
    /// How long capturing the checkpoint blocks the table.
    pub(super) frozen: Duration,
    /// The slowest grant while the checkpoint was being written.
    pub(super) longest: Duration,
    /// How long writing the checkpoint took.
    pub(super) written: Duration,
}

/// The number of operations per batch.
const BATCH: u64 = 1000;

fn open(table: &mut Table, nonce: u64) -> Result<SessionId> {
    let (owner, host) = (nonce.to_string(), "bench".to_owned());
    let client = Client { owner, host, kind: Kind::Tool, able: false, nonce };
    match table.handle(Command::Open { client, replace: false }) {
        Reply::Opened(session) => Ok(session),
        other => bail!("cannot open a session: {other:?}"),
    }
}

/// Acquires a name that is adjacent to no other, so that ranges never merge.
fn acquire(number: u64) -> LockOp {
    let need = Span::one(Name(number * 2));
    let ticket = Ticket(number);
    LockOp::Acquire(Acquire { ticket, need, wish: need, mode: Mode::Exclusive, wait: false })
}

/// Measures a table with `ranges` ranges.
pub(super) fn measure(ranges: u64) -> Result<Results> {
    let mut table = Table::new();
    let mut sessions = Vec::new();
    for nonce in 0..=ranges / (Table::MAX_SPANS_PER_SESSION - BATCH) {
        sessions.push(open(&mut table, nonce + 1)?);
    }
    let before = resident_memory()?;
    for batch in 0..ranges / BATCH {
        let session =
            sessions[usize::try_from(batch * BATCH / (Table::MAX_SPANS_PER_SESSION - BATCH))?];
        let asks = (0..BATCH).map(|number| acquire(batch * BATCH + number)).collect();
        table.handle(Command::Batch { session, seq: Seq(batch + 1), asks });
    }
    let bytes = resident_memory()?.saturating_sub(before);
    let started = Instant::now();
    let image = table.checkpoint();
    let frozen = started.elapsed();
    let other = open(&mut table, u64::MAX)?;
    let started = Instant::now();
    let (longest, written) = std::thread::scope(|scope| {
        let writing = scope.spawn(move || image.write(&mut io::sink()).map(|()| started.elapsed()));
        let mut longest = Duration::ZERO;
        let mut number = 0_u64;
        while !writing.is_finished() {
            number += 1;
            // Spread the grants, so that many chunks are copied while the checkpoint shares them.
            let index = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % ranges;
            let need = Span::one(Name(index * 2 + 1));
            let mode = Mode::Exclusive;
            let request = Acquire { ticket: Ticket(number), need, wish: need, mode, wait: false };
            let (seq, asks) = (Seq(number), vec![LockOp::Acquire(request)]);
            let started = Instant::now();
            table.handle(Command::Batch { session: other, seq, asks });
            longest = longest.max(started.elapsed());
        }
        (longest, writing.join())
    });
    let Ok(written) = written else { bail!("the checkpoint could not be written") };
    Ok(Results { bytes, frozen, longest, written: written? })
}
