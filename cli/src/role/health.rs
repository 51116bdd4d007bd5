//! Decides whether a cluster is degraded, and says why.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{
    ids::ServerId,
    map::{MapView, ServerState},
};

use super::{rows::ServerRow, survey::Survey};

/// Names the coordinators that did not reply, if there are any.
pub(crate) fn down_coordinators(survey: &Survey) -> Option<String> {
    let describe = |node| format!("{node} ({})", survey.address_text(node));
    let down: Vec<String> = survey.down().into_iter().map(describe).collect();
    let (count, members) = (down.len(), survey.members().len());
    (count > 0).then(|| format!("coordinators down, {count} of {members}: {}", down.join(", ")))
}

/// The reasons why the cluster tolerates fewer failures than it is configured to.
pub(crate) fn problems(survey: &Survey, servers: &[ServerRow], view: &MapView) -> Vec<String> {
    let is_down = |row: &&ServerRow| {
        matches!(row.0.state, ServerState::Down | ServerState::Suspect | ServerState::Expected)
    };
    let down: Vec<_> = servers.iter().filter(is_down).map(|row| row.0.server.to_string()).collect();
    let mut problems = Vec::from_iter(down_coordinators(survey));
    if !down.is_empty() {
        problems.push(format!("block servers down: {}", down.join(", ")));
    }
    problems.extend(placement_problem(servers, view));
    problems
}

fn placement_problem(servers: &[ServerRow], view: &MapView) -> Option<String> {
    // A server without a named domain fails independently.
    let domain_of = |row: &ServerRow| match row.0.domain.is_empty() {
        true => Err(row.0.server),
        false => Ok(row.0.domain.clone()),
    };
    let domains: BTreeMap<ServerId, _> =
        servers.iter().map(|row| (row.0.server, domain_of(row))).collect();
    let (copies, available) =
        (usize::from(view.replication), domains.values().collect::<BTreeSet<_>>().len());
    if available < copies {
        return Some(format!(
            "{copies} copies need {copies} failure domains, and the cluster has {available}; add \
             block servers in other domains, or lower the number with `plumeria volume replicas`"
        ));
    }
    let separate = view.chains.iter().filter(|chain| {
        let used = chain.members.iter().filter_map(|member| domains.get(&member.server));
        chain.equal && used.collect::<BTreeSet<_>>().len() >= copies
    });
    let groups = view.bits.groups() as usize;
    let short = groups.saturating_sub(separate.count());
    (short > 0).then(|| {
        format!(
            "placement groups without {copies} copies in separate failure domains: {short} of \
             {groups}; `plumeria server ls` shows the progress of the repair"
        )
    })
}
