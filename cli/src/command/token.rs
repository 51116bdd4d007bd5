//! `plumeria token`: creates, lists and revokes the tokens with which machines join.

use std::{collections::BTreeSet, time::Duration};

use client::{
    VolumeRef,
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use nodes::{Token, TokenRecord};
use runtime::session;
use serde_json::{Value, json};
use server::admin;
use wire::{ClusterId, auth::GrantKind, pki, rights::MAIN_VOLUME};
use world::World;

use super::{
    cert::{time_left, timestamp},
    default_cluster,
};
use crate::{
    args::node::{MAX_RECORDED_USES, TokenCommand, TokenCreate, TokenRole, TokenUses},
    output::Output,
};

pub(crate) async fn run(
    world: &World,
    command: &TokenCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        TokenCommand::Create(request) => create(world, request, timeout, output).await,
        TokenCommand::Ls(cluster) => {
            let (client, _) = default_cluster::connect(world, cluster)?;
            let tokens = admin::catalog(world, &client, timeout)?.tokens().await?;
            output.json(&json!({ "tokens": tokens.iter().map(to_json).collect::<Vec<_>>() }));
            let cells = |token: &TokenRecord| {
                vec![
                    token.id.clone(),
                    roles(token).join(","),
                    if token.volumes.is_empty() {
                        "-".to_owned()
                    } else {
                        volumes(token).join(",")
                    },
                    describe_use(token),
                    time_left(world, token.expires_at),
                ]
            };
            output.table(
                &["id", "roles", "volumes", "used", "expires"],
                tokens.iter().map(cells).collect(),
            );
            Ok(())
        }
        TokenCommand::Revoke { cluster, id } => {
            let (client, _) = default_cluster::connect(world, cluster)?;
            let id = id.parse::<Token>().map_or_else(|_| id.clone(), |token| token.id());
            if !admin::catalog(world, &client, timeout)?.revoke_token(&id).await? {
                let message = format!("there is no token {id}; `plumeria token ls` lists them");
                return Err(Failure::new(Kind::Failed, message));
            }
            output.json(&json!({ "revoked": id }));
            output.line(&format!("revoked token {id}"));
            Ok(())
        }
    }
}

async fn create(world: &World, create: &TokenCreate, timeout: Duration, output: Output) -> Outcome {
    let grant = |role: &TokenRole| match role {
        TokenRole::Granted(kind) => *kind,
        TokenRole::Backup => GrantKind::MountReadOnly,
        TokenRole::S3 => GrantKind::Mount,
    };
    let wanted: BTreeSet<GrantKind> = create.roles.iter().map(grant).collect();
    if create.user.is_some() {
        let unlimited = [GrantKind::Admin, GrantKind::Coordinator, GrantKind::Worker];
        if !wanted.contains(&GrantKind::Jobs) || unlimited.iter().any(|role| wanted.contains(role))
        {
            return Err(Failure::usage(
                "--user limits the jobs role: add that role, and omit admin, coordinator and \
                 worker, which may run jobs as any user",
            ));
        }
    }
    let is_admin = wanted.contains(&GrantKind::Admin) || wanted.contains(&GrantKind::Coordinator);
    if is_admin && !create.volume.is_empty() {
        return Err(Failure::usage(
            "--volume cannot limit admin and coordinator, which may use all volumes",
        ));
    }
    let (client, tls) = default_cluster::connect(world, &create.cluster)?;
    let ca = pki::ca_fingerprint(&tls.ca()?).map_err(nodes::Error::from)?;
    let current = admin::current_client(world, &client, timeout).await?;
    let addresses = current.coordinators.into_iter().map(|peer| peer.address).collect();
    let token = Token::generate(world.rng(), ClusterId(client.cluster), ca, addresses, wanted);
    let expires_at = world.clock.wall().seconds + create.ttl.as_secs().cast_signed();
    let (uses, admitted) = match create.uses {
        TokenUses::Limited(1) => (1, "1 machine".to_owned()),
        TokenUses::Limited(uses) => (uses, format!("{uses} machines")),
        TokenUses::Unlimited => (MAX_RECORDED_USES, "any number of machines".to_owned()),
    };
    let mut record = TokenRecord::new(&token, create.user.clone(), expires_at, uses);
    record.unlimited = create.uses == TokenUses::Unlimited;
    record.volumes.extend(create.volume.iter().cloned());
    record.backup = create.roles.contains(&TokenRole::Backup);
    record.s3 = create.roles.contains(&TokenRole::S3);
    admin::catalog(world, &client, timeout)?.add_token(&record).await?;

    warn_of_missing_volumes(world, client, &record, timeout).await;

    let mut value = to_json(&record);
    value["token"] = token.to_string().into();
    output.json(&value);
    // Standard output has only the token, so that it can be piped into `plumeria join`.
    output.line(&token.to_string());
    if !output.json {
        let is_server = [GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker]
            .iter()
            .any(|role| record.roles.contains(role));
        let dir = if is_server { "/var/lib/plumeria" } else { "/etc/plumeria" };
        let disk = if record.roles.contains(&GrantKind::Block) { " --disk PATH" } else { "" };
        crate::output::notice(&format!(
            "token {} admits {admitted} and expires {}\nnext, on the new machine: plumeria join \
             {dir} TOKEN{disk}",
            record.id,
            time_left(world, expires_at),
        ));
    }
    Ok(())
}

/// A token may name a volume that is created later, so a missing one is no error.
async fn warn_of_missing_volumes(
    world: &World,
    client: Client,
    token: &TokenRecord,
    timeout: Duration,
) {
    if token.volumes.is_empty() {
        return;
    }
    let client = client.on_volume(Some(MAIN_VOLUME));
    let Ok(connector) = session::tool_connector(world, &client, "token", timeout).await else {
        return;
    };
    let Ok(catalog) = connector.catalog().await else { return };
    for right in token.volumes.iter().filter(|it| VolumeRef::find(&catalog, &it.name).is_err()) {
        crate::output::notice(&format!(
            "warning: there is no volume {0}; check the name, or run `plumeria volume create \
             CLUSTER {0} --keep-rights`",
            right.name
        ));
    }
}

fn describe_use(token: &TokenRecord) -> String {
    let used = token.used();
    if !token.unlimited {
        return format!("{used} of {}", token.uses);
    }
    let or_more = if used < token.uses as usize { "" } else { "+" };
    format!("{used}{or_more} of unlimited")
}

fn roles(token: &TokenRecord) -> Vec<String> {
    let backup = token.backup.then(|| "backup".to_owned());
    let s3 = token.s3.then(|| "s3".to_owned());
    token.roles.iter().map(ToString::to_string).chain(backup).chain(s3).collect()
}

fn volumes(token: &TokenRecord) -> Vec<String> {
    token.volumes.iter().map(ToString::to_string).collect()
}

fn to_json(token: &TokenRecord) -> Value {
    json!({
        "id": token.id,
        "roles": roles(token),
        "volumes": volumes(token),
        "user": token.user.as_ref().map(|(uid, gids)| json!({ "uid": uid, "gids": gids })),
        "uses": token.uses,
        "unlimited": token.unlimited,
        "used": token.used(),
        "expires_at": timestamp(token.expires_at),
    })
}
