//! The access keys of S3 clients, and the role `s3`.
//!
//! Signature version 4 needs the secret itself, so it cannot be stored as a hash. The keys are in
//! a part of the registry that only admins can read. They are in no volume, so that snapshots,
//! clones and backups neither reveal a secret nor bring a revoked key back. A gateway's certificate
//! has `mount`, the registry lists it below `/cluster/s3-nodes`, and a coordinator reads the keys
//! for it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use world::World;

use crate::{
    catalog::{Catalog, Writer},
    error::Error,
};

/// One child for each node that has the role.
const S3_NODES: &str = "/cluster/s3-nodes";
/// One child for each volume's name, with one record for each key.
const ACCESS_KEYS: &str = "/cluster/s3-keys";

/// A record of another version is ignored, because it may limit its key in an unknown way.
const VERSION: u32 = 1;
/// These two keep the keys of a volume within one reply.
const MAX_KEYS: usize = 1000;
const MAX_RECORD_BYTES: usize = 2048;

/// 32 characters, so that each takes five bits of a random byte without a bias.
const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const ID_PREFIX: &str = "PL";
const ID_CHARS: usize = 18;
const SECRET_CHARS: usize = 40;

/// A key with its secret, as stored in `/cluster/s3-keys/VOLUME/ID`.
#[derive(Clone, Serialize, Deserialize)]
pub struct AccessKey {
    version: u32,
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The volume's number. A later volume of the same name has another.
    pub volume: u64,
    /// The operator's label; may be empty.
    pub name: String,
    /// The user as whom the key acts.
    pub uid: u32,
    /// That user's primary group.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The only buckets that the key may use. Without any, it may use all.
    pub buckets: Vec<String>,
    /// The key may change nothing.
    pub read_only: bool,
    /// In seconds since 1970.
    pub created_at: i64,
}

impl AccessKey {
    /// A random key without limits, for the volume with the number `volume`.
    #[must_use]
    pub fn generate(world: &World, volume: u64, uid: u32, gid: u32) -> Self {
        Self {
            version: VERSION,
            id: format!("{ID_PREFIX}{}", random_text(world, ID_CHARS)),
            secret: random_text(world, SECRET_CHARS).to_ascii_lowercase(),
            volume,
            name: String::new(),
            uid,
            gid,
            groups: Vec::new(),
            buckets: Vec::new(),
            read_only: false,
            created_at: world.clock.wall().seconds,
        }
    }

    /// Returns `None` for a record that is damaged or of another version.
    pub(crate) fn parse(record: &str) -> Option<Self> {
        let key: Self = serde_json::from_str(record).ok()?;
        (key.version == VERSION && !key.secret.is_empty()).then_some(key)
    }
}

fn random_text(world: &World, length: usize) -> String {
    let mut bytes = vec![0; length];
    world.rng().fill(&mut bytes);
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect()
}

fn keys_of(volume: &str) -> Result<String, Error> {
    wire::auth::check_volume_name(volume).map_err(Error::Invalid)?;
    Ok(format!("{ACCESS_KEYS}/{volume}"))
}

impl Catalog {
    /// Lists the nodes that have the role `s3`.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn s3_nodes(&self) -> Result<BTreeSet<u64>, Error> {
        Ok(self.children(S3_NODES).await?.iter().filter_map(|it| it.parse().ok()).collect())
    }

    /// Lists the keys that are stored under the name `volume`, also those of a deleted volume.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn access_keys(&self, volume: &str) -> Result<Vec<AccessKey>, Error> {
        let records = self.access_key_records(volume).await?;
        Ok(records.iter().filter_map(|record| AccessKey::parse(record)).collect())
    }

    pub(crate) async fn access_key_records(&self, volume: &str) -> Result<Vec<String>, Error> {
        let records: Vec<(String, Value)> = self.named(&keys_of(volume)?).await?;
        Ok(records.iter().map(|(_, record)| record.to_string()).collect())
    }

    /// Stores a new key of `volume`, and deletes those of earlier volumes with that name.
    ///
    /// # Errors
    /// If a limit is reached, or the registry is unreachable or refuses.
    pub async fn add_access_key(&self, volume: &str, key: &AccessKey) -> Result<(), Error> {
        if !serde_json::to_vec(key).is_ok_and(|record| record.len() <= MAX_RECORD_BYTES) {
            return Err(Error::Invalid(format!(
                "the name, groups and buckets of a key must fit in {MAX_RECORD_BYTES} bytes: \
                 create several keys"
            )));
        }
        let (parent, stored) = (keys_of(volume)?, self.access_keys(volume).await?);
        let (current, stale): (Vec<_>, Vec<_>) =
            stored.iter().partition(|other| other.volume == key.volume);
        if current.len() >= MAX_KEYS {
            return Err(Error::Refused(format!(
                "volume {volume} has {MAX_KEYS} access keys: revoke one first"
            )));
        }
        let writer = self.writer().await?;
        let result = async {
            for old in stale {
                writer.delete(&parent, &old.id).await?;
            }
            writer.update(&parent, &key.id, |_| Ok(key.clone())).await.map(drop)
        };
        let result = result.await;
        writer.close().await;
        result
    }

    /// Deletes a key of `volume`. Returns whether it existed.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn revoke_access_key(&self, volume: &str, id: &str) -> Result<bool, Error> {
        let (parent, writer) = (keys_of(volume)?, self.writer().await?);
        let result = writer.delete(&parent, id).await;
        writer.close().await;
        result
    }
}

impl Writer {
    /// Gives `node` the role `s3`.
    pub(crate) async fn add_s3_node(&self, node: u64) -> Result<(), Error> {
        self.update(S3_NODES, &node.to_string(), |_| Ok(true)).await.map(drop)
    }
}
