//! B3: no server acts on a chain without a valid lease and the chain's version.

use blockstore::place::{Incarnation, ServerId};

use super::{Claim, Starts};

/// Its name.
pub(crate) const NAME: &str = "B3 a lease and the chain's version";

/// A server that answers though the map has cut it off, or two that answer for one part under different versions.
pub(super) fn wrong(
    starts: &Starts,
    acting: &[(ServerId, Incarnation)],
    claims: &[Claim],
) -> Option<String> {
    let dead = starts.iter().find(|(_, start)| !acting.contains(start));
    if let Some((server, start)) = dead {
        return Some(format!("server {server} acts, though the map has cut off {start:?}"));
    }
    let two = |pair: &&[Claim]| pair[0].part == pair[1].part && pair[0].version != pair[1].version;
    let pair = claims.windows(2).find(two)?;
    Some(format!("{:?} and {:?} are of different versions", pair[0], pair[1]))
}

#[cfg(test)]
mod tests {
    use blockstore::place::{ChainVersion, Incarnation, ServerId};

    use super::{Claim, wrong};

    #[test]
    fn whoever_was_cut_off_and_whoever_has_an_old_version_is_seen() {
        let start = |server| (server, (ServerId(server), Incarnation(1)));
        let claim = |server, version| Claim {
            part: 3,
            server,
            version: ChainVersion(version),
            head: false,
        };
        let starts = vec![start(1), start(2)];
        let acting = [start(1).1, start(2).1];
        assert_eq!(wrong(&starts, &acting, &[claim(1, 5), claim(2, 5)]), None);
        assert!(wrong(&starts, &acting[..1], &[]).is_some());
        assert!(wrong(&starts, &acting, &[claim(1, 5), claim(2, 6)]).is_some());
    }
}
