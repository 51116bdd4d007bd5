//! Relayed requests, and revocations that precede the commit.

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::{
    Namespace,
    relay::{Envelope, MAX_REPLY_LIFETIME, Recipient, Relay, RelayError},
};

const BODY: Bytes = Bytes::from_static(b"body");

impl Fixture {
    async fn relay(&self, session: SessionId, namespace: u16) -> Result<Relay, Error> {
        self.server.relay(session, Namespace(namespace), later(&self.clock)).await
    }
}

fn request(peer: Recipient) -> Envelope {
    Envelope::Request { id: 9, peer, body: BODY }
}

#[tokio::test]
async fn request_reaches_the_holder_and_the_reply_returns() {
    let fixture = fixture().await;
    let mut holder = fixture.relay(fixture.holder, 0).await.unwrap();
    let mut waiter = fixture.relay(fixture.waiter, 0).await.unwrap();
    (waiter.sender)(request(Recipient::Holder(Name(7))));
    assert_eq!(holder.incoming.next().await, Some(request(Recipient::Session(fixture.waiter))));
    (holder.sender)(Envelope::Reply { id: 9, peer: fixture.waiter, body: BODY });
    let reply = Envelope::Reply { id: 9, peer: fixture.holder, body: BODY };
    assert_eq!(waiter.incoming.next().await, Some(reply));
}

#[tokio::test]
async fn only_an_ended_session_is_reported_as_ended() {
    let fixture = fixture().await;
    let mut waiter = fixture.relay(fixture.waiter, 0).await.unwrap();
    for (peer, error) in [
        (Recipient::Holder(Name(8)), RelayError::Unreachable),
        (Recipient::Session(fixture.holder), RelayError::Unreachable),
        (Recipient::Session(SessionId(99)), RelayError::Ended),
    ] {
        (waiter.sender)(request(peer));
        assert_eq!(waiter.incoming.next().await, Some(Envelope::Failed { id: 9, error }));
    }
}

#[tokio::test]
async fn sessions_of_other_volumes_are_unreachable() {
    let fixture = fixture().await;
    let (owner, host) = (Namespace(3).owner("other", "mount"), "h".to_owned());
    let client = Client { owner, host, kind: Kind::Mount, able: false, nonce: 1 };
    let other = fixture.server.open(client, false, later(&fixture.clock)).await.unwrap().session;
    assert!(matches!(fixture.relay(other, 0).await, Err(Error::Denied(_))));
    let mut holder = fixture.relay(fixture.holder, 0).await.unwrap();
    let mut other = fixture.relay(other, 3).await.unwrap();
    (other.sender)(request(Recipient::Holder(Name(7))));
    let failed = Envelope::Failed { id: 9, error: RelayError::Unreachable };
    assert_eq!(other.incoming.next().await, Some(failed));
    assert_eq!(holder.incoming.next().now_or_never(), None);
}

#[tokio::test]
async fn new_batch_revokes_before_it_commits() {
    let mut fixture = fixture().await;
    let (ticket, need, mode) = (Ticket(2), Span::one(Name(7)), Mode::Shared);
    let ops = [LockOp::Acquire(Acquire { ticket, need, wish: need, mode, wait: true })];
    let deadline = later(&fixture.clock);
    // The second revocation is the table's. A repeated batch causes neither.
    for expected in [2, 0] {
        fixture.server.request(fixture.waiter, Seq(2), &ops, deadline).await.unwrap();
        let revoke = Event::Revoke { span: need, keep: Some(Mode::Shared) };
        assert_eq!(fixture.take_events().await, vec![revoke; expected]);
    }
}

#[tokio::test]
async fn replaced_lender_keeps_its_locks_for_a_term() {
    let fixture = fixture().await;
    let relay = fixture.relay(fixture.holder, 0).await.unwrap();
    (relay.sender)(Envelope::Reply { id: 9, peer: fixture.waiter, body: BODY });
    let Fixture { clock, server, holder, waiter, .. } = fixture;
    let (owner, host) = ("holder".to_owned(), "h".to_owned());
    let client = Client { owner, host, kind: Kind::Mount, able: false, nonce: 1 };
    server.open(client, true, later(&clock)).await.unwrap();
    let mut recovered = server.recovered(holder, waiter, crate::Grant(0), later(&clock));
    assert_eq!((&mut recovered).now_or_never(), None);
    clock.advance(MAX_REPLY_LIFETIME);
    assert_eq!((&mut recovered).now_or_never(), None);
    clock.advance(MAX_REPLY_LIFETIME);
    recovered.await.unwrap();
}

#[tokio::test]
async fn crash_report_ends_only_its_own_session() {
    let fixture = fixture().await;
    let relay = fixture.relay(fixture.holder, 0).await.unwrap();
    (relay.sender)(Envelope::Reply { id: 9, peer: fixture.waiter, body: BODY });
    let Fixture { clock, server, holder, waiter, .. } = fixture;
    let nonce = server.client_of(holder).unwrap().nonce;
    let report =
        |nonce, is_cache_gone| server.report_crash(holder, nonce, is_cache_gone, later(&clock));
    assert_eq!(report(nonce + 1, true).await, Err(Error::Expired));
    assert_eq!(report(nonce, false).await, Ok(()));
    assert!(server.look(|table| table.is_live(holder)));

    assert_eq!(report(nonce, true).await, Ok(()));
    assert_eq!(server.look(|table| table.recoverer_of(holder)), Some(waiter));
    // The loan outlasts the session.
    let mut recovered = server.recovered(holder, waiter, crate::Grant(0), later(&clock));
    assert_eq!((&mut recovered).now_or_never(), None);
    clock.advance(MAX_REPLY_LIFETIME * 2);
    recovered.await.unwrap();
    assert_eq!(report(nonce, true).await, Err(Error::Expired));
}
