//! The intended differences between the two implementations. Each test shows both behaviours and
//! explains why ours is safe.
//!
//! `schedule` avoids or tolerates these cases and requires equality in all others.

use crate::{
    group::{Group, Op},
    member::{Change, Core as _, View},
    ours::Ours,
    theirs::Theirs,
};

/// Runs `ops` on a group of three in both implementations, and returns both views of member `id`.
fn after(ops: &[Op], id: u64) -> (View, View) {
    let (mut ours, mut theirs) = (Group::<Ours>::new(3, 1), Group::<Theirs>::new(3, 1));
    for op in ops {
        ours.run(op);
        theirs.run(op);
    }
    (ours.view(id), theirs.view(id))
}

/// The oracle's heartbeat does not check the log, so it carries the commit index only up to what
/// the follower has *acknowledged*. Our heartbeat is an empty append, which checks the log (section
/// 5.3) and can carry the full commit index. A follower whose replies are lost therefore stays
/// current, and applies only committed entries.
#[test]
fn unheard_follower_learns_commit_in_ours() {
    let ops = [
        Op::ExpireAndCampaign(2),
        Op::Heartbeat(2),
        // All members have the command, but 2 does not know that and steps down.
        Op::Cut(vec![(1, 2), (3, 2)]),
        Op::Propose(2, vec![7]),
        Op::Wait,
        Op::Heal,
        Op::Cut(vec![(3, 1)]),
        Op::ExpireAndCampaign(1),
        Op::Heartbeat(1),
    ];
    let (ours, theirs) = after(&ops, 3);
    assert_eq!(ours.leader, Some(1));
    assert_eq!(ours.log, theirs.log);
    assert_eq!((ours.commit, ours.applied), (2, vec![7]));
    assert_eq!((theirs.commit, theirs.applied), (1, vec![]));
}

/// In the oracle a vote request carries the candidate's commit index, and a voter with a matching
/// log adopts it. In ours only leaders send it (figure 2), so a member that the leader cannot hear
/// waits for the next leader.
#[test]
fn only_oracle_candidates_share_commit() {
    let ops = [
        Op::ExpireAndCampaign(1),
        Op::Heartbeat(1),
        Op::Cut(vec![(3, 2)]),
        Op::Transfer(1, 2),
        Op::Heartbeat(2),
        Op::Campaign(vec![1, 3]),
    ];
    let (ours, theirs) = after(&ops, 3);
    assert_eq!(ours.log, theirs.log);
    assert_eq!((ours.commit, theirs.commit), (1, 2));
}

/// The oracle persists its commit index with the term and vote. Ours saves that write: the commit
/// index is not persistent state (section 5.2, figure 2), and the leader's first message carries
/// it. The state machine restarts from its checkpoint in any case.
#[test]
fn ours_relearns_commit_after_restart() {
    let before =
        [Op::ExpireAndCampaign(1), Op::Propose(1, vec![7]), Op::Heartbeat(1), Op::Restart(3)];
    let (ours, theirs) = after(&before, 3);
    assert_eq!(ours.log, theirs.log);
    assert_eq!((ours.commit, ours.applied), (0, vec![]));
    assert_eq!((theirs.commit, theirs.applied), (2, vec![7]));
    let heard = [&before[..], &[Op::Heartbeat(1)]].concat();
    let (ours, theirs) = after(&heard, 3);
    assert_eq!((ours.commit, ours.applied), (theirs.commit, theirs.applied));
}

/// A restarted member may have acknowledged a leader just before, whose lease depends on that. Ours
/// refuses all votes for one minimum election timeout (thesis, section 6.4.1). The oracle votes
/// immediately, so its lease reads are unsafe after a fast restart. Schedules wait out this time.
#[test]
fn ours_withholds_votes_after_restart() {
    let led = [Op::ExpireAndCampaign(1), Op::Propose(1, vec![7]), Op::Heartbeat(1)];
    let away = Op::Cut(vec![(1, 2), (2, 1), (1, 3), (3, 1)]);
    let at_once = [&led[..], &[away.clone(), Op::Reboot(3), Op::Campaign(vec![2])]].concat();
    let (ours, theirs) = after(&at_once, 2);
    assert_eq!((ours.leads, ours.term), (false, 1));
    assert_eq!((theirs.leads, theirs.term), (true, 2));
    let later = [&led[..], &[away, Op::Restart(3), Op::Campaign(vec![2])]].concat();
    let (ours, theirs) = after(&later, 2);
    assert!(ours.leads && theirs.leads);
    assert_eq!(ours.term, theirs.term);
}

/// The oracle grants a pre-vote for the voter's current term if it has not voted in that term. Ours
/// grants pre-votes only for later terms; its refusal carries the term, so the candidate's next
/// attempt asks for the following one. That costs one more attempt in a rare case, but a granted
/// pre-vote always means that the term is unused.
#[test]
fn only_oracle_prevotes_in_current_term() {
    let all = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    let ops = [
        Op::ExpireAndCampaign(1),
        Op::Heartbeat(1),
        // 3 campaigns in term 2 at the request of 1, but its messages are lost.
        Op::Cut(all.into_iter().filter(|link| !matches!(link, (1, 3))).collect()),
        Op::Transfer(1, 3),
        Op::Heal,
        Op::Cut(vec![(3, 2), (2, 3)]),
        // 1 learns of term 2 and steps down; 2 stays in term 1.
        Op::Wait,
        Op::ExpireAndCampaign(2),
    ];
    let (ours, theirs) = after(&ops, 2);
    assert_eq!((ours.leads, ours.term), (false, 2));
    assert_eq!((theirs.leads, theirs.term), (true, 2));
    let again = [&ops[..], &[Op::ExpireAndCampaign(2)]].concat();
    let (ours, _) = after(&again, 2);
    assert_eq!((ours.leads, ours.term), (true, 3));
}

/// The oracle forwards a proposal to its leader. Ours refuses it and names the leader. The client
/// retries there with its session number, so no command is duplicated in transit.
#[test]
fn only_oracle_forwards_proposals() {
    let ops =
        [Op::ExpireAndCampaign(1), Op::Heartbeat(1), Op::Propose(2, vec![7]), Op::Heartbeat(1)];
    let (ours, theirs) = after(&ops, 1);
    assert!(ours.leads && theirs.leads);
    assert_eq!(ours.applied, [0_u64; 0]);
    assert_eq!(theirs.applied, [7]);
}

/// Ours uses a configuration as soon as it is appended (section 6), and the oracle once it is
/// applied. Both are safe with their respective rules for the next change. Ours needs no commit to
/// stop counting a lost member, and reverts the configuration if another leader overwrites the
/// entry.
#[test]
fn ours_uses_config_when_appended() {
    let links = [(1, 2), (2, 1), (1, 3), (3, 1)];
    let alone = [
        Op::ExpireAndCampaign(1),
        Op::Heartbeat(1),
        Op::Cut(links.to_vec()),
        Op::Change(1, Change::Learner(4)),
    ];
    let (ours, theirs) = after(&alone, 1);
    assert_eq!(ours.log, theirs.log);
    assert_eq!(ours.commit, theirs.commit, "neither has committed the change");
    assert_eq!((ours.learners, theirs.learners), (vec![4], vec![]));
    let undone = [&alone[..], &[Op::Wait, Op::ExpireAndCampaign(2), Op::Heal, Op::Wait]].concat();
    let (ours, theirs) = after(&undone, 1);
    assert_eq!(ours.leader, Some(2));
    assert_eq!(ours, theirs);
    assert_eq!(ours.learners, [0_u64; 0]);
}

/// Our first log entry holds the initial configuration, whereas the oracle's is empty. A member
/// that joins the oracle through the log alone must be given the initial voters (see `theirs`), or
/// its checkpoints would list none.
#[test]
fn our_joiner_learns_voters_from_log() {
    let ops = [Op::ExpireAndCampaign(1), Op::Heartbeat(1), Op::Change(1, Change::Learner(4))];
    let founding = Ours::new(4, &[1, 2, 3]).view();
    assert_eq!(founding.voters, [0_u64; 0], "a joiner starts without a configuration");
    let (ours, theirs) = after(&ops, 4);
    assert_eq!(ours, theirs);
    assert_eq!((ours.voters, ours.learners), (vec![1, 2, 3], vec![4]));
}

/// When our leader's own removal commits, it steps down and tells the most current voter to
/// campaign. The oracle's leader keeps leading a group that it has left until its driver stops it,
/// and the group then waits for an election timeout.
#[test]
fn our_removed_leader_hands_over() {
    let ops = [Op::ExpireAndCampaign(1), Op::Heartbeat(1), Op::Change(1, Change::Remove(1))];
    let both = [after(&ops, 2), after(&ops, 3)];
    let ours: Vec<_> = both.iter().filter(|(ours, _)| ours.leads).collect();
    assert_eq!(ours.len(), 1, "one of the others leads");
    for (ours, theirs) in &both {
        assert_eq!((&ours.voters, ours.term), (&vec![2, 3], 2));
        assert_eq!((theirs.leads, theirs.leader, theirs.term), (false, Some(1), 1));
        assert_eq!(theirs.voters, [2, 3]);
    }
}
