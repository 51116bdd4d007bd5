//! `plumeria cert replace-ca`.

use std::time::Duration;

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use nodes::NodeRecord;
use serde_json::json;
use server::admin::replace_ca;
use wire::pki::{self, Authority};
use world::World;

use super::{read_input, timestamp, warn_of_ca_expiry};
use crate::{
    args::node::ReplaceCa,
    command::default_cluster,
    output::{self, Output},
};

pub(super) async fn run(
    world: &World,
    command: &ReplaceCa,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let own = match (&command.ca_cert, &command.ca_key) {
        (Some(certificate), Some(key)) => Some(
            Authority::from_pem(&read_input(certificate)?, &read_input(key)?)
                .or_fail(Kind::Usage, || "cannot use --ca-cert and --ca-key".into())?,
        ),
        _ => None,
    };
    let (client, dir) = default_cluster::connect(world, &command.cluster)?;
    if !command.finish {
        replace_ca::start(world, &client, own, timeout).await?;
    }
    let progress = |waiting: &[NodeRecord]| {
        if !output.json && !waiting.is_empty() {
            let machines = output::count(waiting.len() as u64, "machine");
            output::notice(&format!("waiting for {machines} to switch to the new CA"));
        }
    };
    let waiting = replace_ca::finish(world, &client, command.finish, timeout, progress).await?;
    let name = |record: &NodeRecord| format!("node {} ({})", record.node, record.machine.name);
    let names = waiting.iter().map(name).collect::<Vec<_>>().join(", ");
    if command.finish && !waiting.is_empty() {
        let message = format!(
            "every coordinator must switch to the new CA first, and these have not: {names}; start \
             them, or remove them with `plumeria node remove`"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    let pem = dir.ca()?;
    let ca = pki::ca_fingerprint(&pem).map_err(nodes::Error::from)?.to_string();
    let expires_at = timestamp(pki::ca_expires_at(&pem).map_err(nodes::Error::from)?.seconds);
    output.json(&json!({
        "ca": ca,
        "expires_at": expires_at,
        "finished": waiting.is_empty(),
        "waiting": waiting.iter().map(|record| record.node).collect::<Vec<_>>(),
    }));
    output.line(&format!("the CA is {ca}, valid until {expires_at}"));
    if waiting.is_empty() {
        output.line("certificates of the old CA are refused");
    } else {
        output.line(&format!("not switched yet: {names}"));
        output.line(
            "the old CA stays trusted until they switch at their next start or command, or until \
             `plumeria cert replace-ca --finish`",
        );
    }
    output.line("copy ca.pem and ca.key from a coordinator's tls directory to a safe place");
    warn_of_ca_expiry(world, &dir)
}
