//! B3: no server acts on a chain without a valid lease and the chain's version.

use blockstore::ids::{Incarnation, ServerId};

use super::{Claim, Incarnations};

/// The invariant's name in reports.
pub(crate) const NAME: &str = "B3 a lease and the chain's version";

/// Describes a server that serves after the map has expelled it, or two that serve one part with
/// different chain versions.
pub(super) fn violation(
    incarnations: &Incarnations,
    acting: &[(ServerId, Incarnation)],
    claims: &[Claim],
) -> Option<String> {
    let dead = incarnations.iter().find(|(_, incarnation)| !acting.contains(incarnation));
    if let Some((server, incarnation)) = dead {
        return Some(format!(
            "server {server} still serves, but the map has expelled {incarnation:?}"
        ));
    }
    let differ =
        |pair: &&[Claim]| pair[0].part == pair[1].part && pair[0].version != pair[1].version;
    let pair = claims.windows(2).find(differ)?;
    Some(format!("{:?} and {:?} have different chain versions", pair[0], pair[1]))
}

#[cfg(test)]
mod tests {
    use blockstore::ids::{ChainVersion, Incarnation, ServerId};

    use super::{Claim, violation};

    #[test]
    fn detects_expelled_and_stale_servers() {
        let incarnation = |server| (server, (ServerId(server), Incarnation(1)));
        let claim = |server, version| Claim {
            part: 3,
            server,
            version: ChainVersion(version),
            head: false,
        };
        let incarnations = vec![incarnation(1), incarnation(2)];
        let acting = [incarnation(1).1, incarnation(2).1];
        assert_eq!(violation(&incarnations, &acting, &[claim(1, 5), claim(2, 5)]), None);
        assert!(violation(&incarnations, &acting[..1], &[]).is_some());
        assert!(violation(&incarnations, &acting, &[claim(1, 5), claim(2, 6)]).is_some());
    }
}
