//! Protobuf conversions for advisory locks.

use super::{DecodeError, Decoded, decode_mode, decode_required_mode, encode_mode, required};
use crate::protocol::{
    advisory::{
        AdvisoryLockRow, ByteRange, Conflict, LockOutcome, LockOwner, LockRequest, WaitMode,
    },
    convert::decode_session_id,
    message::Ticket,
    proto,
};

pub(crate) fn encode_lock_request(
    ticket: Ticket,
    claim: &LockRequest,
    wait_mode: WaitMode,
) -> proto::Claim {
    proto::Claim {
        ticket: ticket.0,
        file: claim.file,
        by: claim.by.0,
        process: claim.process,
        first: claim.stretch.first(),
        last: claim.stretch.last(),
        mode: encode_mode(claim.mode),
        patience: match wait_mode {
            WaitMode::Try => proto::Patience::Try,
            WaitMode::Wait => proto::Patience::Wait,
            WaitMode::Test => proto::Patience::Test,
        } as i32,
    }
}

fn decode_byte_range(first: u64, last: u64) -> Decoded<ByteRange> {
    ByteRange::new(first, last).ok_or(DecodeError("byte range ends before it starts"))
}

pub(crate) fn decode_lock_request(claim: proto::Claim) -> Decoded<(Ticket, LockRequest, WaitMode)> {
    let wait_mode = match proto::Patience::try_from(claim.patience) {
        Ok(proto::Patience::Try) => WaitMode::Try,
        Ok(proto::Patience::Wait) => WaitMode::Wait,
        Ok(proto::Patience::Test) => WaitMode::Test,
        Err(_) => return Err(DecodeError("unknown wait mode")),
    };
    let decoded = LockRequest {
        file: claim.file,
        by: LockOwner(claim.by),
        process: claim.process,
        stretch: decode_byte_range(claim.first, claim.last)?,
        mode: decode_mode(claim.mode)?,
    };
    Ok((Ticket(claim.ticket), decoded, wait_mode))
}

pub(super) fn encode_outcome(ticket: Ticket, claimed: &LockOutcome) -> proto::Claimed {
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
            mode: encode_mode(Some(*mode)),
            process: *process,
        },
        _ => proto::Claimed { ticket, answer, ..proto::Claimed::default() },
    }
}

pub(super) fn decode_outcome(claimed: &proto::Claimed) -> Decoded<(Ticket, LockOutcome)> {
    use proto::ClaimAnswer as P;
    let decoded = match P::try_from(claimed.answer) {
        Ok(P::ClaimDone) => LockOutcome::Done,
        Ok(P::ClaimBusy) => LockOutcome::Busy(Conflict {
            stretch: decode_byte_range(claimed.first, claimed.last)?,
            mode: decode_required_mode(claimed.mode)?,
            process: claimed.process,
        }),
        Ok(P::ClaimDeadlock) => LockOutcome::Deadlock,
        Ok(P::ClaimCancelled) => LockOutcome::Cancelled,
        Ok(P::ClaimFull) => LockOutcome::Full,
        Ok(P::ClaimUnknown) | Err(_) => return Err(DecodeError("unknown advisory lock outcome")),
    };
    Ok((Ticket(claimed.ticket), decoded))
}

pub(super) fn encode_advisory_row(row: &AdvisoryLockRow) -> proto::ClaimRow {
    proto::ClaimRow {
        session: row.session.0,
        claim: Some(encode_lock_request(Ticket(0), &row.claim, WaitMode::Try)),
        waits: row.waits,
    }
}

pub(super) fn decode_advisory_row(row: proto::ClaimRow) -> Decoded<AdvisoryLockRow> {
    let (_, claim, _) = decode_lock_request(required(row.claim)?)?;
    Ok(AdvisoryLockRow { session: decode_session_id(row.session)?, claim, waits: row.waits })
}
