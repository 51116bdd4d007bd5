//! The S3 gateway of `plumeria dev --s3`, and the key that it prints.

use std::{
    fs::OpenOptions,
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    failure::{Kind, OrFail as _, Outcome},
    remote::Access,
};
use rustix::process;
use s3_service::{Gateway, Settings, keys::KeyStore};
use serde::{Deserialize, Serialize};
use world::World;

use super::datadir::DataDir;

/// The name of the key, which later starts use again.
const KEY_NAME: &str = "plumeria dev";

/// What an S3 client needs to use the gateway.
#[derive(Serialize, Deserialize)]
pub struct S3Login {
    /// The gateway's URL.
    pub endpoint: String,
    /// The ID of a key that acts as the user who runs the cluster.
    pub access_key_id: String,
    /// Its secret.
    pub secret_access_key: String,
}

impl S3Login {
    /// The login of the running cluster in the data directory `root`, if it has a gateway.
    pub fn read(root: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(Self::file(root)).ok()?).ok()
    }

    fn file(root: &Path) -> PathBuf {
        root.join("run/s3.json")
    }

    pub(super) fn remove(dir: &DataDir) {
        let _ = std::fs::remove_file(Self::file(&dir.root));
    }

    /// Creates the key if it is missing, and writes the login to a file that only this user can read.
    pub(super) async fn publish(
        world: &World,
        dir: &DataDir,
        address: SocketAddr,
        timeout: Duration,
    ) -> Outcome {
        let store = KeyStore::open(world, &dir.client(), timeout).await?;
        let (uid, gid) = (process::geteuid().as_raw(), process::getegid().as_raw());
        let mut stored = store.list().await?.into_iter();
        let key = match stored.find(|key| key.name == KEY_NAME && key.uid == uid) {
            Some(key) => key,
            None => {
                let mut key = store.generate(uid, gid);
                KEY_NAME.clone_into(&mut key.name);
                let groups = process::getgroups().unwrap_or_default();
                key.groups = groups.iter().map(|group| group.as_raw()).collect();
                store.add(&key).await?;
                key
            }
        };
        let endpoint = format!("http://{address}");
        let login = Self { endpoint, access_key_id: key.id, secret_access_key: key.secret };
        let path = Self::file(&dir.root);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| writeln!(file, "{}", serde_json::json!(login)))
            .or_fail(Kind::Failed, || format!("cannot write {}", path.display()))
    }
}

/// Starts a gateway in this process if there is an address for it, and publishes its login.
pub(super) async fn start(
    world: &World,
    dir: &DataDir,
    access: &Access,
    address: Option<SocketAddr>,
    timeout: Duration,
) -> Outcome<Option<Gateway>> {
    let Some(listen) = address else { return Ok(None) };
    let mut settings = Settings::default();
    (settings.listen, settings.of_dev) = (listen, true);
    let gateway = Gateway::start(world, &dir.client(), access, settings, timeout).await?;
    if let Err(failure) = S3Login::publish(world, dir, listen, timeout).await {
        gateway.stop(timeout).await;
        return Err(failure);
    }
    Ok(Some(gateway))
}

pub(super) async fn stop(dir: &DataDir, gateway: Option<Gateway>, timeout: Duration) {
    S3Login::remove(dir);
    if let Some(gateway) = gateway {
        gateway.stop(timeout).await;
    }
}
