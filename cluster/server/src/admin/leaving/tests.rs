//! All states of up to five machines. The first one leaves.

use blockstore::RoomOfServer;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Working,
    Draining,
    /// Hung, or silent.
    Faulty,
    /// Faulty, and out of its chains for that.
    Excluded,
    InMaintenance,
    OffForMaintenance,
    Dead,
}
use State::{Dead, Draining, Excluded, Faulty, InMaintenance, OffForMaintenance, Working};

const STATES: [State; 7] =
    [Working, Draining, Faulty, Excluded, InMaintenance, OffForMaintenance, Dead];

/// The state of a machine, and whether it has the thing that a test is about.
type Machine = (State, bool);

/// Calls `check` for each departure from each cluster. The order of the others does not matter.
fn for_all(check: impl Fn(&[Machine], Departure)) {
    let kinds: Vec<Machine> = STATES.iter().flat_map(|it| [(*it, false), (*it, true)]).collect();
    let mut clusters: Vec<Vec<usize>> = (0..kinds.len()).map(|kind| vec![kind]).collect();
    while let Some(cluster) = clusters.pop() {
        let machines: Vec<Machine> = cluster.iter().map(|kind| kinds[*kind]).collect();
        for departure in [Departure::Maintenance, Departure::Revocation, Departure::Removal] {
            check(&machines, departure);
        }
        let next =
            *cluster[1..].last().unwrap_or(&0)..if cluster.len() < 5 { kinds.len() } else { 0 };
        clusters.extend(next.map(|kind| [&cluster[..], &[kind]].concat()));
    }
}

fn runs(state: State) -> bool {
    !matches!(state, OffForMaintenance | Dead)
}

fn is_in_chains(state: State) -> bool {
    matches!(state, Working | Draining | Faulty)
}

fn block_server(id: u64, state: State) -> (u64, Member) {
    (id, Member { is_up: is_in_chains(state), ..member(id, state).1 })
}

fn member(id: u64, state: State) -> (u64, Member) {
    let member = Member {
        is_up: runs(state),
        answers: runs(state),
        is_excluded: state == Excluded,
        is_draining: state == Draining,
        maintenance: matches!(state, InMaintenance | OffForMaintenance).then_some(id),
        fault: (state == Faulty).then(|| "a fault".to_owned()),
    };
    (id, member)
}

#[test]
fn coordinators_keep_a_working_majority() {
    for_all(|machines, departure| {
        let numbered = (0..).zip(machines).filter(|(_, it)| it.1);
        let coordinators: BTreeMap<_, _> = numbered.map(|(id, it)| member(id, it.0)).collect();
        let members =
            coordinators.len() - usize::from(machines[0].1 && departure == Departure::Removal);
        let leaving = Leaving { coordinator: Some(0), block_servers: Vec::new() };
        let is_allowed =
            Facts { coordinators, ..Facts::default() }.decide(&leaving, departure).is_ok();

        let others = || machines[1..].iter().filter(|it| it.1).map(|it| it.0);
        let works =
            2 * others().filter(|it| matches!(it, Working | Draining | Excluded)).count() > members;
        let is_doubtful = others().any(|it| it == Faulty);
        let case = (machines, departure);
        match machines[0] {
            (_, false) => assert!(is_allowed, "{case:?}"),
            // A coordinator that is down adds nothing to the majority.
            (state, true) if !runs(state) && is_doubtful => {
                assert!(is_allowed || !works, "{case:?}");
            }
            _ => assert_eq!(is_allowed, works && !is_doubtful, "{case:?}"),
        }
    });
}

#[test]
fn no_copy_is_given_up_while_it_can_be_moved_or_is_the_last() {
    for_all(|machines, departure| {
        let holders: Vec<u64> =
            (0..).zip(machines).filter(|(_, it)| it.1).map(|(id, _)| id).collect();
        let others = || machines[1..].iter().map(|it| it.0);
        let targets = others().filter(|it| is_in_chains(*it) && *it != Draining).count();
        let (is_running, is_last) = (is_in_chains(machines[0].0), holders == [0]);
        let staying = holders.contains(&0).then(|| holders.len() - 1);
        let mut facts = Facts {
            block_servers: (0..).zip(machines).map(|(id, it)| block_server(id, it.0)).collect(),
            groups: Vec::from_iter((!holders.is_empty()).then_some(holders)),
            ..Facts::default()
        };
        for copies in 1..=3 {
            facts.copies = copies;
            let keeps_data = match departure {
                Departure::Maintenance => true,
                Departure::Removal if machines[0].0 == InMaintenance => false,
                Departure::Removal if machines[0] == (Draining, false) => true,
                Departure::Removal if is_running => targets >= copies,
                Departure::Removal | Departure::Revocation => !is_last,
            };
            let needs_excluded = departure == Departure::Revocation
                && staying.is_some_and(|staying| 2 * staying < copies)
                && others().any(|it| it == Excluded);
            let stops_writers = needs_excluded || is_running && others().any(|it| it == Faulty);
            let leaving = Leaving { coordinator: None, block_servers: vec![0] };
            let verdict = facts.decide(&leaving, departure);
            let case = (machines, departure, copies);
            assert_eq!(verdict.is_ok(), keeps_data && !stops_writers, "{case:?}: {verdict:?}");
        }
    });
}

#[test]
fn machine_leaves_only_if_the_data_of_all_its_disks_fits() {
    const GIB: u64 = 1 << 30;
    // The last disk of machine `c` could leave alone.
    for (spare, is_up, expected) in [(100, true, true), (70, true, false), (70, false, true)] {
        let disks = [("a", 100), ("b", 100), ("c", 50), ("c", 50), ("d", spare)];
        let mut facts = Facts { copies: 3, ..Facts::default() };
        facts.room = Room { data: 100 * GIB, copies: 3, ..Room::default() };
        for (id, (domain, gib)) in (1..).zip(disks) {
            let member = Member { is_up: is_up || domain != "c", ..Member::default() };
            facts.block_servers.insert(id, member);
            let server = RoomOfServer { domain: domain.to_owned(), capacity: gib * GIB };
            facts.room.servers.insert(ServerId(id), server);
        }
        let decide = |block_servers| {
            facts.decide(&Leaving { coordinator: None, block_servers }, Departure::Removal)
        };
        assert_eq!(decide(vec![4]), Ok(()));
        let refusal = decide(vec![3, 4]).err();
        assert_eq!(refusal.is_none(), expected);
        assert!(
            refusal.is_none_or(
                |it| it.contains("30 GiB of space would be lacking in failure domain d")
            )
        );
    }
}
