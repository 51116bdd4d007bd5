//! Turns the results of probing the coordinators into one message with the cause and the remedy.

use std::collections::BTreeSet;

/// The result of asking one coordinator for its state.
pub(super) struct Probe {
    pub(super) node: u64,
    pub(super) address: String,
    pub(super) reply: Result<Vec<Vote>, Cause>,
}

/// A coordinator's state in one Raft group.
pub(super) struct Vote {
    pub(super) group: u64,
    pub(super) is_leader: bool,
    pub(super) voters: Vec<u64>,
    pub(super) rebuilding: bool,
    pub(super) stopped: Option<String>,
}

/// Why a coordinator did not report its state.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("connection refused")]
    ConnectionRefused,
    #[error("the socket does not exist")]
    NoSocket,
    #[error("permission denied on the socket")]
    SocketDenied,
    #[error("the connection timed out")]
    ConnectTimeout,
    #[error("the name server does not answer")]
    LookupTimeout,
    #[error("{0}")]
    Unresolved(String),
    /// There is no route, for example.
    #[error("{0}")]
    Network(String),
    /// The TLS handshake failed, for example because of the coordinator's certificate.
    #[error("{0}")]
    Handshake(String),
    /// The coordinator rejected this process's cluster, version or certificate.
    #[error("{0}")]
    Rejected(String),
    #[error("connected, but timed out waiting for a reply")]
    NoReply,
    #[error("connected, but got no valid reply: {0}")]
    Protocol(String),
}

impl Cause {
    /// `None` if the cause's own text names the remedy.
    const fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::ConnectionRefused | Self::NoSocket => {
                "start the coordinators, or correct their addresses"
            }
            Self::SocketDenied => "run the command as the cluster's user or as root",
            Self::ConnectTimeout => "check the machines, the network and the firewall",
            Self::LookupTimeout | Self::Unresolved(_) => {
                "check the host names and the name servers in /etc/resolv.conf, or use /etc/hosts"
            }
            Self::Network(_) => "check the addresses and the network",
            Self::NoReply => "check whether the coordinators are frozen or overloaded",
            Self::Protocol(_) => {
                "check that the port is a coordinator's, and that both sides or neither use TLS"
            }
            Self::Handshake(_) | Self::Rejected(_) => return None,
        })
    }
}

/// Whether every coordinator failed for a reason that a slow machine cannot explain.
pub(super) fn is_rejected(probes: &[Probe]) -> bool {
    let is_slow = |cause: &Cause| matches!(cause, Cause::ConnectTimeout | Cause::NoReply);
    probes.iter().all(|probe| probe.reply.as_ref().is_err_and(|cause| !is_slow(cause)))
}

/// The reason why the coordinators cannot serve a client. `None` if each group's leader answered.
pub(super) fn explain(probes: &[Probe]) -> Option<String> {
    let all_votes = || probes.iter().flat_map(|probe| probe.reply.iter().flatten());
    let groups: BTreeSet<u64> = all_votes().map(|vote| vote.group).collect();
    let has_leader = |group: &u64| all_votes().any(|vote| vote.group == *group && vote.is_leader);
    let leaderless = groups.iter().copied().find(|group| !has_leader(group));
    if probes.is_empty() || (leaderless.is_none() && !groups.is_empty()) {
        return None;
    }
    let mut parts: Vec<String> =
        leaderless.map(|group| quorum(probes, group)).into_iter().collect();
    let mut remedies = BTreeSet::new();
    for probe in probes {
        let problem = match (&probe.reply, leaderless.and_then(|group| vote_in(probe, group))) {
            (Err(cause), _) => {
                remedies.extend(cause.remedy());
                cause.to_string()
            }
            (_, Some(Vote { stopped: Some(reason), .. })) => format!("stopped: {reason}"),
            (_, Some(Vote { rebuilding: true, .. })) => {
                "started on an empty directory, and cannot vote yet".to_owned()
            }
            _ => continue,
        };
        parts.push(format!("coordinator {} at {}: {problem}", probe.node, probe.address));
    }
    parts.extend(remedies.into_iter().map(str::to_owned));
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn vote_in(probe: &Probe, group: u64) -> Option<&Vote> {
    probe.reply.iter().flatten().find(|vote| vote.group == group)
}

/// Describes a group without a reachable leader.
fn quorum(probes: &[Probe], group: u64) -> String {
    let votes = || probes.iter().filter_map(|probe| Some((probe.node, vote_in(probe, group)?)));
    let known = votes().map(|(_, vote)| &vote.voters).max_by_key(|voters| voters.len());
    // Coordinators that have never formed a group know no voters.
    let voters: Vec<u64> = match known.filter(|voters| !voters.is_empty()) {
        Some(voters) => voters.clone(),
        None => probes.iter().map(|probe| probe.node).collect(),
    };
    let can_vote = |node: &&u64| {
        votes().any(|(from, vote)| from == **node && !vote.rebuilding && vote.stopped.is_none())
    };
    let (available, needed) = (voters.iter().filter(can_vote).count(), voters.len() / 2 + 1);
    let counts = format!("{available} of {} coordinators can vote", voters.len());
    if available < needed {
        format!("no majority: {counts}, and a majority is {needed}")
    } else {
        format!("{counts}, but none is the leader: retry, or check the network between them")
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, Probe, Vote, explain, is_rejected};

    fn up(node: u64, is_leader: bool, rebuilding: bool) -> Probe {
        let vote = Vote { group: 1, is_leader, voters: vec![1, 2, 3], rebuilding, stopped: None };
        Probe { node, address: format!("c{node}:7"), reply: Ok(vec![vote]) }
    }

    fn down(node: u64, cause: Cause) -> Probe {
        Probe { node, address: format!("c{node}:7"), reply: Err(cause) }
    }

    #[test]
    fn a_leader_needs_no_explanation() {
        assert_eq!(explain(&[up(1, true, false), down(2, Cause::NoReply)]), None);
        assert_eq!(explain(&[]), None);
    }

    #[test]
    fn missing_majority_names_every_missing_voter() {
        let probes = [up(1, false, false), up(2, false, true), down(3, Cause::ConnectTimeout)];
        assert_eq!(
            explain(&probes).unwrap(),
            "no majority: 1 of 3 coordinators can vote, and a majority is 2; coordinator 2 at \
             c2:7: started on an empty directory, and cannot vote yet; coordinator 3 at c3:7: the \
             connection timed out; check the machines, the network and the firewall"
        );
    }

    #[test]
    fn an_election_is_not_a_missing_majority() {
        let text = explain(&[up(1, false, false), up(2, false, false)]).unwrap();
        assert!(text.starts_with("2 of 3 coordinators can vote, but none is the leader"), "{text}");
    }

    #[test]
    fn only_definite_failures_count_as_rejection() {
        assert!(is_rejected(&[down(1, Cause::ConnectionRefused), down(2, Cause::SocketDenied)]));
        assert!(!is_rejected(&[down(1, Cause::ConnectionRefused), down(2, Cause::NoReply)]));
        assert!(!is_rejected(&[down(1, Cause::ConnectionRefused), up(2, false, false)]));
    }
}
