//! Regression test: a heartbeat round of an earlier term must not confirm a read.

use std::time::Duration;

use raft::{
    Append, Body, Config, Effect, Event, HardState, Index, MemberId, Message, Node, Position,
    Round, Stored, Term,
};

/// A leader sent round 7 in term 3 and now leads term 4, with new round numbers. The reply to the
/// old round carries term 4, and must not count as a reply to round 7 of that term.
#[test]
fn stale_append_confirms_no_round() {
    let voters: Vec<MemberId> = (1..=3).map(MemberId).collect();
    let hard = HardState { term: Term(4), ..HardState::default() };
    let stored = Stored { hard, ..Stored::default() };
    let mut node = Node::new(Config::new(MemberId(2), voters), 1, stored).unwrap();
    let append = Append {
        prev: Position::default(),
        entries: Vec::new(),
        commit: Index::ZERO,
        round: Round(7),
    };
    let (from, to) = (MemberId(3), MemberId(2));
    let message = Message { from, to, term: Term(3), body: Body::Append(append) };
    node.handle(Duration::ZERO, Event::Received(message));
    let replies: Vec<(Term, Round)> = std::iter::from_fn(|| node.poll())
        .filter_map(|effect| match effect {
            Effect::Send(Message { term, body: Body::AppendReply(reply), .. }) => {
                Some((term, reply.round))
            }
            _ => None,
        })
        .collect();
    assert_eq!(replies, [(Term(4), Round::ZERO)]);
}
