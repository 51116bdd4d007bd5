//! The encoding of journal losses, and of the requests about them.

use super::{Malformed, Result};
use crate::{
    disk::Fence,
    ids::{ServerId, Volume},
    map::{JournalLoss, LossRequest},
    pb::{self, loss_ask::What},
    quorum::MAX_REPLICAS,
};

pub(crate) fn loss(x: &JournalLoss) -> pb::JournalLoss {
    pb::JournalLoss {
        session: x.session.0,
        volume: x.volume.clone(),
        servers: x.servers.iter().map(|id| id.0).collect(),
        accepted_at: x.accepted_at,
    }
}

pub(crate) fn from_loss(x: pb::JournalLoss) -> JournalLoss {
    JournalLoss {
        session: Fence(x.session),
        volume: x.volume,
        servers: x.servers.into_iter().map(ServerId).collect(),
        accepted_at: x.accepted_at,
    }
}

pub(crate) fn request(x: &LossRequest) -> pb::LossAsk {
    let what = match x {
        LossRequest::Report { session, volume, servers, recoverer } => {
            What::Report(pb::LossReport {
                session: session.0,
                volume: volume.0,
                servers: servers.iter().map(|id| id.0).collect(),
                recoverer: recoverer.0,
            })
        }
        LossRequest::Accept(x) => What::Accept(loss(x)),
        LossRequest::Acknowledge(session) => What::Acknowledge(session.0),
    };
    pb::LossAsk { what: Some(what) }
}

pub(crate) fn from_request(x: pb::LossAsk) -> Result<LossRequest> {
    Ok(match x.what.ok_or_else(|| Malformed::missing("the request"))? {
        What::Report(x) if x.servers.len() <= MAX_REPLICAS => LossRequest::Report {
            session: Fence(x.session),
            volume: Volume(x.volume),
            servers: x.servers.into_iter().map(ServerId).collect(),
            recoverer: Fence(x.recoverer),
        },
        What::Report(_) => return Err(Malformed("a journal has too many replicas".to_owned())),
        What::Accept(x) => LossRequest::Accept(from_loss(x)),
        What::Acknowledge(session) => LossRequest::Acknowledge(Fence(session)),
    })
}
