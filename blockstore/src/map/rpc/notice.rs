//! The notices of block servers and the map's verdicts on the wire.

use crate::{
    disk::Fence,
    ids::{Incarnation, ServerId},
    map::codec::Malformed,
    pb::{self, notice_ask::What},
    protocol::link::{Notice, Verdict},
};

pub(super) const fn ask(
    (server, incarnation): (ServerId, Incarnation),
    notice: Notice,
) -> pb::NoticeAsk {
    let what = match notice {
        Notice::Stopping => What::Stopping(true),
        Notice::Stopped => What::Stopped(true),
        Notice::SlowPeer(peer) => What::SlowPeer(peer.0),
        Notice::Fenced(session) => What::Fenced(session.0),
        Notice::AbandonedJournal(session) => What::AbandonedJournal(session.0),
        Notice::StalledPeer(peer) => What::StalledPeer(peer.0),
        Notice::UnreachablePeer(peer) => What::UnreachablePeer(peer.0),
        Notice::DiskFilled => What::DiskFilled(true),
    };
    pb::NoticeAsk { server: server.0, incarnation: incarnation.0, what: Some(what) }
}

pub(super) fn from_ask(x: pb::NoticeAsk) -> Result<((ServerId, Incarnation), Notice), Malformed> {
    let notice = match x.what.ok_or_else(|| Malformed("empty notice".to_owned()))? {
        What::Stopping(_) => Notice::Stopping,
        What::Stopped(_) => Notice::Stopped,
        What::SlowPeer(peer) => Notice::SlowPeer(ServerId(peer)),
        What::Fenced(session) => Notice::Fenced(Fence(session)),
        What::AbandonedJournal(session) => Notice::AbandonedJournal(Fence(session)),
        What::StalledPeer(peer) => Notice::StalledPeer(ServerId(peer)),
        What::UnreachablePeer(peer) => Notice::UnreachablePeer(ServerId(peer)),
        What::DiskFilled(_) => Notice::DiskFilled,
    };
    Ok(((ServerId(x.server), Incarnation(x.incarnation)), notice))
}

pub(super) const fn answer(x: Verdict) -> pb::answer::What {
    pb::answer::What::Verdict(match x {
        Verdict::Declined => pb::Verdict::Declined,
        Verdict::Pending => pb::Verdict::Pending,
        Verdict::Accepted => pb::Verdict::Accepted,
    } as i32)
}

pub(super) fn from_verdict(x: i32) -> Verdict {
    match pb::Verdict::try_from(x) {
        Ok(pb::Verdict::Accepted) => Verdict::Accepted,
        Ok(pb::Verdict::Pending) => Verdict::Pending,
        Ok(pb::Verdict::Declined) | Err(_) => Verdict::Declined,
    }
}
