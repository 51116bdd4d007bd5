//! The calls of a block server whose directory has the server's number as its id.

use blockstore::protocol::{
    identity::Claim,
    link::{Answer, Call, Heartbeat, LeaseGrant, MapLink},
};
use world::Time;

pub(crate) async fn call(map: &dyn MapLink, call: Call, deadline: Time) -> Answer {
    let claim = Claim { directory: call.server().0.into(), ..Claim::default() };
    map.checked(claim, call, deadline).await.unwrap().answer
}

pub(crate) async fn renew(map: &dyn MapLink, report: Heartbeat, deadline: Time) -> LeaseGrant {
    match call(map, Call::Heartbeat(report), deadline).await {
        Answer::Granted(grant) => grant,
        other => panic!("{other:?}"),
    }
}
