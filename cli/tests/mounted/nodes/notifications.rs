//! What three machines record and send while they fail one after the other.

use super::machines::Machines;
use crate::{
    events::{HELPERS, start_receivers},
    shell::sh,
};

/// A failed check shows what was sent.
const SHOW_MESSAGES: &str = "trap '[ $? = 0 ] || cat chat >&2' EXIT\n";

#[test]
fn problem_is_sent_once_and_a_lost_majority_by_the_rest() {
    let mut cluster = Machines::new();
    let _receivers = start_receivers(&cluster);
    cluster.init("a", &["--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "coordinator,block", 2);
    for (name, machine) in [("b", 2), ("c", 3)] {
        cluster.join(name, machine, &token);
        cluster.start(name);
    }
    cluster.join("client", 4, &cluster.token("a", "mount", 1));
    let check = |cluster: &Machines, script: &str| {
        sh(cluster, &format!("{HELPERS}{SHOW_MESSAGES}{script}"))
    };
    let history = check(
        &cluster,
        r#"$P health a --wait --timeout ${DEADLINE}s | grep -x 'margin: all data has at least 3 copies; 1 machine may fail'
        for node in a b c; do settings $node "webhook = '$web/chat'
            outage_after = '4s'"; done
        await $P registry get a /cluster/event-state/notified
        $P node resume a c; $P volume create b team; await logged a 'team.*(by node 2)'; ! has maintenance history || false
        has 'has joined as .*(by node 3)' history
        fails_with denied $P events client; fails_with denied $P registry create client /cluster/events/99999
        settings client "command = ['true']"; fails_with 'role coordinator' $P notify test client
        $P events a --json"#,
    );
    assert!(!history.contains(&token[token.len() - 20..]), "{history}");

    cluster.stop("a");
    check(
        &cluster,
        r#"await has 'degraded: a is down.*users notice' chat; $P status b | grep -x 'degraded: a is down'
        await logged b 'election.*coordinator [23] leads'
        margin() { { $P health b || true; } | grep -x "margin: $1" >/dev/null; }
        await margin 'all data has at least 2 copies; no machine may fail'
        [ -z "$(grep -o '"number":[0-9]\+' chat | sort | uniq -d)" ]"#,
    );
    cluster.stop("b");
    check(&cluster, "await has 'no_majority.*as c sees it' chat");
    cluster.start("a");
    cluster.start("b");
    check(
        &cluster,
        r#"await has 'ended after.*as c sees it' chat; await has 'ended after[^"]*coordinator 1' chat
        await has 'healthy again' chat
        logged a team"#,
    );
}
