//! Join tokens: the text that an operator copies to a machine, and the record that limits its use.

use std::{collections::BTreeSet, fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use prost::Message as _;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use wire::{
    ClusterId,
    auth::{GrantKind, JobUser, VolumeRight},
    pki::Fingerprint,
};
use world::{Address, Rng, Wall};

use crate::{error::Error, proto, text};

/// The start of every token. The digit is the format version.
const PREFIX: &str = "plm1-";
/// The length of the checksum that detects an incomplete copy.
const CHECKSUM_LEN: usize = 4;
/// The number of hexadecimal digits in a token's ID.
const ID_LEN: usize = 12;

/// A token. Its text form is secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The cluster.
    pub cluster: ClusterId,
    /// The fingerprint of the CA, by which the joining machine authenticates the coordinators.
    pub ca: Fingerprint,
    /// The coordinators at the time of creation.
    pub coordinators: Vec<Address>,
    /// The roles, for the checks of the joining machine. The coordinator uses its own record.
    pub roles: BTreeSet<GrantKind>,
    pub(crate) secret: [u8; 16],
}

impl Token {
    /// Creates a token with a random secret.
    #[must_use]
    pub fn generate(
        rng: &dyn Rng,
        cluster: ClusterId,
        ca: Fingerprint,
        coordinators: Vec<Address>,
        roles: BTreeSet<GrantKind>,
    ) -> Self {
        let mut secret = [0; 16];
        rng.fill(&mut secret);
        Self { cluster, ca, coordinators, roles, secret }
    }

    /// The public name of the token.
    #[must_use]
    pub fn id(&self) -> String {
        id_of(&self.secret)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let message = proto::Token {
            cluster: self.cluster.0.to_be_bytes().to_vec(),
            ca_fingerprint: self.ca.0.to_vec(),
            secret: self.secret.to_vec(),
            coordinators: self.coordinators.iter().map(ToString::to_string).collect(),
            roles: self.roles.iter().map(ToString::to_string).collect(),
        };
        message.encode_to_vec()
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_LEN>()?;
        if !digest(&SHA256, body).as_ref().starts_with(checksum) {
            return None;
        }
        let message = proto::Token::decode(body).ok()?;
        let addresses = message.coordinators.iter().map(|address| address.parse().ok());
        Some(Self {
            cluster: ClusterId(u128::from_be_bytes(message.cluster.try_into().ok()?)),
            ca: Fingerprint(message.ca_fingerprint.try_into().ok()?),
            coordinators: addresses.collect::<Option<_>>()?,
            roles: message.roles.iter().map(|role| role.parse().ok()).collect::<Option<_>>()?,
            secret: message.secret.try_into().ok()?,
        })
    }
}

/// The text form of an encoded token.
pub(crate) fn to_text(encoded: &[u8]) -> String {
    let checksum = digest(&SHA256, encoded);
    let bytes = [encoded, &checksum.as_ref()[..CHECKSUM_LEN]].concat();
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_text(&self.encode()))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.id())
    }
}

impl FromStr for Token {
    type Err = Error;

    /// Ignores white space, which terminals and mail programs insert into long lines.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text: String = text.split_whitespace().collect();
        let Some(body) = text.strip_prefix(PREFIX) else {
            return Err(Error::Invalid(format!(
                "this is not a token: `plumeria token create` prints one, starting with {PREFIX}"
            )));
        };
        Self::decode(body).ok_or_else(|| {
            Error::Invalid("the token is incomplete or mistyped: copy all of it again".to_owned())
        })
    }
}

fn hash_of(secret: &[u8]) -> String {
    world::hex::encode(digest(&SHA256, secret).as_ref())
}

/// The ID of the token with this secret.
pub(crate) fn id_of(secret: &[u8]) -> String {
    hash_of(secret)[..ID_LEN].to_owned()
}

/// A token's limits and uses, as stored in `/cluster/tokens/ID`. It does not contain the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// See [`Token::id`].
    pub id: String,
    /// The roles of a machine that joins with the token.
    #[serde(with = "text")]
    pub roles: BTreeSet<GrantKind>,
    /// The user and groups to which the jobs role is limited.
    pub user: Option<(u32, Vec<u32>)>,
    /// The volumes on which the roles apply. Without any, that is the main volume.
    #[serde(default, with = "text")]
    pub volumes: BTreeSet<VolumeRight>,
    /// The machine also gets the role `backup`. Its certificate has `mount-ro` for that.
    #[serde(default)]
    pub backup: bool,
    /// The machine also gets the role `s3`. Its certificate has `mount` for that.
    #[serde(default)]
    pub s3: bool,
    /// The end of the token's validity, in seconds since 1970.
    pub expires_at: i64,
    /// The number of machines that may join.
    pub uses: u32,
    /// Further machines may join after those. They are not recorded, which bounds the record's size.
    #[serde(default)]
    pub unlimited: bool,
    /// The SHA-256 hash of the secret.
    hash: String,
    /// The key fingerprints of the machines that have used the token.
    used_by: BTreeSet<String>,
}

impl TokenRecord {
    /// The record of an unused token.
    #[must_use]
    pub fn new(token: &Token, user: Option<JobUser>, expires_at: i64, uses: u32) -> Self {
        Self {
            id: token.id(),
            roles: token.roles.clone(),
            user: user.map(|user| (user.uid, user.gids)),
            volumes: BTreeSet::new(),
            backup: false,
            s3: false,
            expires_at,
            uses,
            unlimited: false,
            hash: hash_of(&token.secret),
            used_by: BTreeSet::new(),
        }
    }

    /// The number of machines that have used the token, up to `uses`.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used_by.len()
    }

    pub(crate) fn job_user(&self) -> Option<JobUser> {
        self.user.clone().map(|(uid, gids)| JobUser { uid, gids })
    }

    /// Returns `record` with a use by the machine that has `key`. A retry by the same machine does
    /// not count again.
    pub(crate) fn redeem(
        record: Option<Self>,
        secret: &[u8],
        key: &str,
        now: Wall,
    ) -> Result<Self, Error> {
        let refuse = |reason: &str| {
            Error::Refused(format!(
                "token {} {reason}: make another with `plumeria token create`",
                id_of(secret)
            ))
        };
        let mut record = record
            .filter(|record| record.hash == hash_of(secret))
            .ok_or_else(|| refuse("is unknown or was revoked"))?;
        if now.seconds >= record.expires_at {
            return Err(refuse("has expired"));
        }
        if record.used() < record.uses as usize {
            record.used_by.insert(key.to_owned());
        } else if !record.unlimited && !record.used_by.contains(key) {
            return Err(refuse("is used up"));
        }
        Ok(record)
    }
}
