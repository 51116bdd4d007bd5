//! Checked calls of block servers on the wire.

use crate::{
    ids::{Incarnation, ServerId},
    map::codec::{self, Malformed, identity},
    pb::{self, checked_answer::Answer as ReplyBody, checked_ask::Call as CallBody},
    protocol::{
        identity::Claim,
        link::{Answer, Call, Checked},
    },
};

pub(super) fn ask(claim: &Claim, call: &Call) -> pb::CheckedAsk {
    let call = match call {
        Call::Register(x) => CallBody::Register(codec::registration(x)),
        Call::Heartbeat(x) => CallBody::Heartbeat(codec::heartbeat(x)),
        Call::News(server, incarnation, known) => CallBody::News(pb::NewsAsk {
            server: server.0,
            incarnation: incarnation.0,
            known: codec::known(*known),
        }),
    };
    pb::CheckedAsk { claim: Some(identity::claim(claim)), call: Some(call) }
}

pub(super) fn from_ask(x: pb::CheckedAsk) -> Result<(Claim, Call), Malformed> {
    let (Some(claim), Some(call)) = (x.claim, x.call) else {
        return Err(Malformed("a checked request lacks its claim or its call".to_owned()));
    };
    let call = match call {
        CallBody::Register(x) => Call::Register(codec::from_registration(&x)?),
        CallBody::Heartbeat(x) => Call::Heartbeat(codec::from_heartbeat(&x)),
        CallBody::News(x) => {
            Call::News(ServerId(x.server), Incarnation(x.incarnation), codec::from_known(x.known))
        }
    };
    Ok((identity::from_claim(&claim)?, call))
}

pub(super) fn answer(x: Checked) -> pb::CheckedAnswer {
    let answer = match x.answer {
        Answer::Registered(incarnation) => Some(ReplyBody::Registered(incarnation.0)),
        Answer::Granted(granted) => Some(ReplyBody::Granted(codec::granted(&granted))),
        Answer::News(news) => news.map(|news| ReplyBody::News(codec::update(&news))),
        Answer::WrongMap(reason) => Some(ReplyBody::WrongMap(reason)),
        Answer::SendInventory => Some(ReplyBody::SendInventory(true)),
    };
    let (stamp, catalog) = (x.stamp.map(identity::stamp), x.catalog.map(|it| it.to_message()));
    pb::CheckedAnswer { stamp, provisional: x.provisional, answer, catalog }
}

pub(super) fn from_answer(x: pb::CheckedAnswer) -> Result<Checked, Malformed> {
    let answer = match x.answer {
        Some(ReplyBody::Registered(incarnation)) => Answer::Registered(Incarnation(incarnation)),
        Some(ReplyBody::Granted(x)) => Answer::Granted(codec::from_granted(x)?),
        Some(ReplyBody::News(x)) => Answer::News(Some(codec::from_update(x)?)),
        Some(ReplyBody::WrongMap(reason)) => Answer::WrongMap(reason),
        Some(ReplyBody::SendInventory(_)) => Answer::SendInventory,
        None => Answer::News(None),
    };
    let (stamp, catalog) = (x.stamp.map(identity::from_stamp), x.catalog.map(codec::from_catalog));
    Ok(Checked { answer, stamp, provisional: x.provisional, catalog: catalog.transpose()? })
}
