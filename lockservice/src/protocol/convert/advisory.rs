//! Advisory locks as messages, and back.

use super::{Odd, Read, mode_of, mode_to, option_of, some_mode_of};
use crate::protocol::{
    advisory::{LockRequest, AdvisoryLockRow, LockOwner, LockOutcome, Conflict, WaitMode, ByteRange},
    convert::id_of,
    message::Ticket,
    proto,
};

pub(crate) fn claim_to(ticket: Ticket, claim: &LockRequest, patience: WaitMode) -> proto::Claim {
    proto::Claim {
        ticket: ticket.0,
        file: claim.file,
        by: claim.by.0,
        process: claim.process,
        first: claim.stretch.first(),
        last: claim.stretch.last(),
        mode: mode_to(claim.mode),
        patience: match patience {
            WaitMode::Try => proto::Patience::Try,
            WaitMode::Wait => proto::Patience::Wait,
            WaitMode::Test => proto::Patience::Test,
        } as i32,
    }
}

fn stretch_of(first: u64, last: u64) -> Read<ByteRange> {
    ByteRange::new(first, last).ok_or(Odd("bytes that end before they begin"))
}

pub(crate) fn claim_of(claim: proto::Claim) -> Read<(Ticket, LockRequest, WaitMode)> {
    let patience = match proto::Patience::try_from(claim.patience) {
        Ok(proto::Patience::Try) => WaitMode::Try,
        Ok(proto::Patience::Wait) => WaitMode::Wait,
        Ok(proto::Patience::Test) => WaitMode::Test,
        Err(_) => return Err(Odd("an unknown patience")),
    };
    let what = LockRequest {
        file: claim.file,
        by: LockOwner(claim.by),
        process: claim.process,
        stretch: stretch_of(claim.first, claim.last)?,
        mode: mode_of(claim.mode)?,
    };
    Ok((Ticket(claim.ticket), what, patience))
}

pub(super) fn claimed_to(ticket: Ticket, claimed: &LockOutcome) -> proto::Claimed {
    use proto::ClaimAnswer as P;
    let answer = match claimed {
        LockOutcome::Done => P::ClaimDone,
        LockOutcome::Busy(_) => P::ClaimBusy,
        LockOutcome::Deadlock => P::ClaimDeadlock,
        LockOutcome::Cancelled => P::ClaimCancelled,
        LockOutcome::Full => P::ClaimFull,
    } as i32;
    let ticket = ticket.0;
    match claimed {
        LockOutcome::Busy(Conflict { stretch, mode, process }) => proto::Claimed {
            ticket,
            answer,
            first: stretch.first(),
            last: stretch.last(),
            mode: mode_to(Some(*mode)),
            process: *process,
        },
        _ => proto::Claimed { ticket, answer, ..proto::Claimed::default() },
    }
}

pub(super) fn claimed_of(claimed: &proto::Claimed) -> Read<(Ticket, LockOutcome)> {
    use proto::ClaimAnswer as P;
    let what = match P::try_from(claimed.answer) {
        Ok(P::ClaimDone) => LockOutcome::Done,
        Ok(P::ClaimBusy) => LockOutcome::Busy(Conflict {
            stretch: stretch_of(claimed.first, claimed.last)?,
            mode: some_mode_of(claimed.mode)?,
            process: claimed.process,
        }),
        Ok(P::ClaimDeadlock) => LockOutcome::Deadlock,
        Ok(P::ClaimCancelled) => LockOutcome::Cancelled,
        Ok(P::ClaimFull) => LockOutcome::Full,
        Ok(P::ClaimUnknown) | Err(_) => return Err(Odd("an unknown answer to a claim")),
    };
    Ok((Ticket(claimed.ticket), what))
}

pub(super) fn claim_row_to(row: &AdvisoryLockRow) -> proto::ClaimRow {
    proto::ClaimRow {
        session: row.session.0,
        claim: Some(claim_to(Ticket(0), &row.claim, WaitMode::Try)),
        waits: row.waits,
    }
}

pub(super) fn claim_row_of(row: proto::ClaimRow) -> Read<AdvisoryLockRow> {
    let (_, claim, _) = claim_of(option_of(row.claim)?)?;
    Ok(AdvisoryLockRow { session: id_of(row.session)?, claim, waits: row.waits })
}
