//! Checked calls of block servers on the wire, and the checks that remain possible when the
//! coordinator or the block server runs version 4.

use world::Time;

use crate::{
    ids::{Incarnation, ServerId},
    map::{
        api::{MapError, MapService, MapView, call_unchecked},
        codec::{self, Malformed, identity},
        machine::Mismatch,
    },
    pb::{self, checked_answer::Answer as ReplyBody, checked_ask::Call as CallBody},
    protocol::{
        identity::Claim,
        link::{Answer, Call, Checked, Registration, RestartState},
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

/// Registers a version 4 block server. Its registration says whether it stores blocks, which is
/// enough to expose an empty map.
pub(super) async fn register_version_4(
    map: &dyn MapService,
    registration: Registration,
    deadline: Time,
) -> Result<Incarnation, MapError> {
    let claim = Claim { directory: registration.directory, ..Claim::default() };
    match map.checked(claim, Call::Register(registration), deadline).await?.answer {
        Answer::Registered(incarnation) => Ok(incarnation),
        Answer::WrongMap(reason) => Err(MapError::NotYet(reason)),
        Answer::SendInventory => Err(MapError::NotYet(
            "the volume map is being rebuilt: restart this block server with the current release"
                .to_owned(),
        )),
        Answer::Granted(_) | Answer::News(_) => super::unexpected_reply(),
    }
}

/// Calls a version 4 coordinator, after checking the claim against that coordinator's map view.
pub(super) async fn call_version_4(
    map: &impl MapService,
    claim: &Claim,
    call: Call,
    deadline: Time,
) -> Result<Checked, MapError> {
    let registers_data = matches!(&call, Call::Register(new) if new.past != RestartState::Nothing);
    if registers_data || claim.recorded.or(claim.received).is_some() {
        let view = map.chart(0, deadline).await?.ok_or(MapError::NotFormatted)?;
        if let Some(mismatch) = contradiction(&view, claim, call.server()) {
            return Ok(Answer::WrongMap(mismatch.explain(call.server())).into());
        }
    }
    call_unchecked(map, call, deadline).await.map(Checked::from)
}

fn contradiction(view: &MapView, claim: &Claim, server: ServerId) -> Option<Mismatch> {
    // A map gets its id after its last version 4 coordinator is gone.
    if let Some(stamp) = claim.recorded.or(claim.received) {
        return Some(Mismatch::OtherMap { recorded: stamp.map, served: None });
    }
    if view.absent.contains(&server) {
        return Some(Mismatch::UnknownServer);
    }
    claim.samples.iter().find_map(|sample| {
        let group = view.bits.of_hash(sample.hash);
        let (stored, listed) = (sample.chain, view.chain(group)?.version);
        (stored > listed).then_some(Mismatch::NewerChain { group, stored, listed })
    })
}
