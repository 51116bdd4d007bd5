//! The object `config`, which is plain text. Its checksum tells damage from a wrong key.

use ring::digest::{SHA256, digest};
use world::hex;

use super::key::Key;

/// The version without spares and incomplete backups. A repository keeps it until its upgrade.
pub(crate) const FIRST_VERSION: u32 = 1;
/// The version of a new repository.
pub(crate) const VERSION: u32 = 2;
const FIRST_LINE: &str = "plumeria backup repository\n";

pub(crate) struct Config {
    pub(crate) version: u32,
    /// Eight hexadecimal digits.
    pub(crate) id: String,
    key_check: String,
}

/// Why an object is no usable `config`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Unusable {
    Damaged,
    Version(u32),
}

impl Config {
    pub(crate) fn new(version: u32, id: String, key: &Key) -> Self {
        Self { version, key_check: hex::encode(&key.check_value(&id)), id }
    }

    pub(crate) fn accepts(&self, key: &Key) -> bool {
        self.key_check == hex::encode(&key.check_value(&self.id))
    }

    pub(crate) fn encode(&self) -> String {
        let Self { version, id, key_check } = self;
        with_checksum(&format!("{FIRST_LINE}version {version}\nid {id}\nkey-check {key_check}\n"))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Unusable> {
        let text = str::from_utf8(bytes).map_err(|_| Unusable::Damaged)?;
        let (body, _) = text.rsplit_once("checksum ").ok_or(Unusable::Damaged)?;
        if !body.starts_with(FIRST_LINE) || with_checksum(body) != text {
            return Err(Unusable::Damaged);
        }
        let field = |name: &str| {
            let mut values = body.lines().filter_map(|line| line.strip_prefix(name));
            values.find_map(|rest| rest.strip_prefix(' ')).ok_or(Unusable::Damaged)
        };
        let version = field("version")?.parse().map_err(|_| Unusable::Damaged)?;
        if !(FIRST_VERSION..=VERSION).contains(&version) {
            return Err(Unusable::Version(version));
        }
        let id = hex::decode::<4>(field("id")?).ok_or(Unusable::Damaged)?;
        Ok(Self { version, id: hex::encode(&id), key_check: field("key-check")?.to_owned() })
    }
}

pub(crate) fn with_checksum(body: &str) -> String {
    format!("{body}checksum {}\n", hex::encode(&digest(&SHA256, body.as_bytes()).as_ref()[..8]))
}
