//! `plumeria s3 key`: creates, lists and revokes access keys.

use std::{process::Command, time::Duration};

use client::failure::{Failure, Kind, Outcome};
use nodes::AccessKey;
use s3_service::keys::KeyStore;
use serde_json::{Value, json};
use world::World;

use super::find_client;
use crate::{
    args::s3::{KeyCommand, KeyCreate},
    command::cert::timestamp,
    output::{self, Output},
};

pub(super) async fn run(
    world: &World,
    command: &KeyCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        KeyCommand::Create(request) => create(world, request, timeout, output).await,
        KeyCommand::Ls(target) => {
            let store = KeyStore::open(world, &find_client(target)?, timeout).await?;
            let keys = store.list().await?;
            let values: Vec<Value> = keys.iter().map(to_json).collect();
            output.json(&json!({ "volume": store.volume(), "keys": values }));
            let header = ["id", "name", "user", "buckets", "access", "created"];
            output.table(&header, keys.iter().map(cells).collect());
            Ok(())
        }
        KeyCommand::Revoke { target, id } => {
            let store = KeyStore::open(world, &find_client(target)?, timeout).await?;
            if !store.revoke(id).await? {
                let volume = store.volume();
                let message =
                    format!("volume {volume} has no key {id}; `plumeria s3 key ls` lists them");
                return Err(Failure::new(Kind::Failed, message));
            }
            output.json(&json!({ "revoked": id }));
            output.line(&format!("revoked key {id}; gateways refuse it within two seconds"));
            Ok(())
        }
    }
}

async fn create(world: &World, create: &KeyCreate, timeout: Duration, output: Output) -> Outcome {
    let ids = user_ids(&create.user).unwrap_or_default();
    let [uid, gid, groups @ ..] = ids.as_slice() else {
        return Err(Failure::usage(format!(
            "this machine has no user {:?}: give a name, or numbers such as 1000:1000",
            create.user
        )));
    };
    let store = KeyStore::open(world, &find_client(&create.target)?, timeout).await?;
    let mut key = store.generate(*uid, *gid);
    key.name = create.name.clone().unwrap_or_default();
    key.groups = groups.to_vec();
    key.buckets.clone_from(&create.bucket);
    key.read_only = create.read_only;
    store.add(&key).await?;

    let mut value = to_json(&key);
    value["volume"] = store.volume().into();
    value["secret_access_key"] = key.secret.as_str().into();
    output.json(&value);
    // Standard output has only the variables, so that a shell can read them.
    output.line(&format!("export AWS_ACCESS_KEY_ID={}", key.id));
    output.line(&format!("export AWS_SECRET_ACCESS_KEY={}", key.secret));
    if !output.json {
        output::notice(&format!(
            "the key acts as {} on volume {}; store its secret now, as it is not shown again",
            user(&key),
            store.volume()
        ));
    }
    Ok(())
}

/// The user's number, the primary group, and the other groups.
fn user_ids(user: &str) -> Option<Vec<u32>> {
    let parse = |number: &str| number.parse().ok().filter(|number| *number != u32::MAX);
    if user.contains(':') {
        return user.split(':').map(parse).collect();
    }
    // `id` consults every source in nsswitch.conf, and prints the primary group first.
    let ask = |flag: &str| {
        let answer = Command::new("id").args([flag, "--", user]).output().ok()?;
        String::from_utf8(answer.stdout).ok().filter(|_| answer.status.success())
    };
    format!("{} {}", ask("-u")?, ask("-G")?).split_whitespace().map(parse).collect()
}

fn user(key: &AccessKey) -> String {
    let ids = [key.uid, key.gid].into_iter().chain(key.groups.iter().copied());
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(":")
}

fn cells(key: &AccessKey) -> Vec<String> {
    vec![
        key.id.clone(),
        if key.name.is_empty() { "-".to_owned() } else { key.name.clone() },
        user(key),
        if key.buckets.is_empty() { "(all)".to_owned() } else { key.buckets.join(",") },
        if key.read_only { "read" } else { "read, write" }.to_owned(),
        client::format_time(key.created_at),
    ]
}

fn to_json(key: &AccessKey) -> Value {
    json!({
        "access_key_id": key.id,
        "name": key.name,
        "uid": key.uid,
        "gid": key.gid,
        "groups": key.groups,
        "buckets": key.buckets,
        "read_only": key.read_only,
        "created_at": timestamp(key.created_at),
    })
}
