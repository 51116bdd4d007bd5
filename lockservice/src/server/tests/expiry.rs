//! Sessions that fail together.

use super::*;

/// Opens ten sessions one after another, of which only the last `alive` renew. Returns the recoverers of
/// the others, once they have expired.
async fn recoverers_after_a_failure(alive: usize) -> (Vec<SessionId>, Vec<Option<SessionId>>) {
    let clock = FakeClock::manual(Time(1_000_000_000_000));
    let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
    let server = Server::start(world, Arc::new(InMemory::default()), Config { lease: LEASE });
    let mut sessions = Vec::new();
    for step in 0..240 {
        if step < 10 {
            let (owner, host) = (String::new(), String::new());
            let client = Client { owner, host, kind: Kind::Mount, able: true, nonce: step };
            sessions.push(server.open(client, false, later(&clock)).await.unwrap().session);
        }
        for _ in 0..5 {
            tokio::task::yield_now().await;
        }
        for session in sessions.iter().skip(10 - alive) {
            server.renew(*session, Renewal::default(), later(&clock)).await.unwrap();
        }
        clock.advance(LEASE / 40);
    }
    let survivors = sessions.split_off(10 - alive);
    assert!(sessions.iter().all(|session| !server.look(|table| table.is_live(*session))));
    let recoverer = |dead: &SessionId| server.look(|table| table.recoverer_of(*dead));
    (survivors, sessions.iter().map(recoverer).collect())
}

#[tokio::test]
async fn survivors_recover_all_sessions_that_fail_together() {
    let (survivors, recoverers) = recoverers_after_a_failure(2).await;
    for survivor in survivors {
        assert_eq!(recoverers.iter().filter(|it| **it == Some(survivor)).count(), 4);
    }
}

#[tokio::test]
async fn without_survivors_no_recovery_waits_for_another() {
    assert_eq!(recoverers_after_a_failure(0).await.1, [None; 10]);
}
