//! The `[tls]` table of the client configuration.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wire::tls::Mode;

/// The `[tls]` table: this machine's credentials, and whether plain TCP is still in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// The directory with `ca.pem`, `node.pem` and `node.key`.
    pub dir: PathBuf,
    /// `"accept"`, `"prefer"` or `"require"`. Default: `"require"`.
    #[serde(default, with = "mode")]
    pub mode: Mode,
}

mod mode {
    //! Serializes modes as text.
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};
    use wire::tls::Mode;

    pub(super) fn serialize<S: Serializer>(value: &Mode, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Mode, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
