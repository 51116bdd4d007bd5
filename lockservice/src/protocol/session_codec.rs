//! Translates a session's [`Profile`] to and from the fields of [`Client`], which is the format of
//! requests, the log, checkpoints and listings. No other module interprets an owner or a nonce.
//!
//! | Value | Encoding |
//! |---|---|
//! | volume | Outside the default namespace, the owner starts with `volume NAME (NAMESPACE): `. |
//! | purpose | The rest of the owner ends with `publisher`, or starts with `writer, process`. |
//! | release and recovery class | The upper 24 bits of the nonce. They are random in version 4. |

use crate::protocol::{
    message::Client,
    namespace::Namespace,
    profile::{Profile, Purpose, RecoveryClass, Release, SessionVolume},
};

/// The bits of a nonce that stay random.
const RANDOM_BITS: u32 = 40;
const UNRESTRICTED_PREFIX: u64 = 0x9d_51a4;
const RESTRICTED_PREFIX: u64 = UNRESTRICTED_PREFIX + 1;

impl Client {
    /// Decodes the properties of the client's session.
    #[must_use]
    pub fn profile(&self) -> Profile {
        let (volume, name) = match decode_owner(&self.owner) {
            Some((namespace, volume, name)) => {
                (Some(SessionVolume { namespace, name: volume.to_owned() }), name)
            }
            None => (None, self.owner.as_str()),
        };
        let (release, recovery_class) = decode_nonce(self.nonce);
        let purpose = decode_purpose(name);
        Profile { volume, name: name.to_owned(), purpose, recovery_class, release }
    }
}

impl Namespace {
    /// The owner with which `owner` opens a session in this namespace. The name of the `volume` is
    /// only for display.
    #[must_use]
    pub fn owner(self, volume: &str, owner: &str) -> String {
        match self.0 {
            0 => owner.to_owned(),
            number => format!("volume {volume} ({number}): {owner}"),
        }
    }
}

/// The arguments of [`Namespace::owner`]; `None` in the default namespace.
pub(crate) fn decode_owner(owner: &str) -> Option<(Namespace, &str, &str)> {
    let (prefix, name) = owner.strip_prefix("volume ")?.split_once("): ")?;
    let (volume, number) = prefix.split_once(" (")?;
    Some((Namespace(number.parse().ok()?), volume, name))
}

impl Purpose {
    /// The owner with which a session declares this purpose. Other text may precede the
    /// publisher's, and follow the writer's.
    #[must_use]
    pub const fn owner(self) -> &'static str {
        match self {
            Self::Publisher => "publisher",
            Self::RawWriter => "writer, process",
        }
    }
}

fn decode_purpose(name: &str) -> Option<Purpose> {
    if name.ends_with(Purpose::Publisher.owner()) {
        Some(Purpose::Publisher)
    } else if name.starts_with(Purpose::RawWriter.owner()) {
        Some(Purpose::RawWriter)
    } else {
        None
    }
}

/// The nonce of a new session.
pub(crate) const fn encode_nonce(random: u64) -> u64 {
    RESTRICTED_PREFIX << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
}

pub(crate) const fn decode_nonce(nonce: u64) -> (Release, RecoveryClass) {
    match nonce >> RANDOM_BITS {
        UNRESTRICTED_PREFIX => (Release::Version5OrLater, RecoveryClass::Unrestricted),
        RESTRICTED_PREFIX => (Release::Version5OrLater, RecoveryClass::Restricted),
        _ => (Release::Version4, RecoveryClass::Unrestricted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::message::Kind;

    fn profile(owner: &str, nonce: u64) -> Profile {
        let owner = owner.to_owned();
        Client { owner, host: String::new(), kind: Kind::Mount, able: false, nonce }.profile()
    }

    #[test]
    fn owner_carries_the_volume() {
        let owner = Namespace(12).owner("v", "mount /a (1): b");
        assert_eq!(owner, "volume v (12): mount /a (1): b");
        let named = profile(&owner, 0);
        let volume = SessionVolume { namespace: Namespace(12), name: "v".to_owned() };
        assert_eq!(named.volume, Some(volume));
        assert_eq!(named.namespace(), Namespace(12));
        assert_eq!(named.name, "mount /a (1): b");
    }

    #[test]
    fn other_owners_are_in_the_default_namespace() {
        for plain in ["mount /volume v (3): x", "volume 17", "volume v (70000): x"] {
            assert_eq!(Namespace(0).owner("main", plain), plain);
            let decoded = profile(plain, 0);
            assert_eq!(decoded.volume, None);
            assert_eq!(decoded.namespace(), Namespace(0));
            assert_eq!(decoded.name, plain);
        }
    }

    #[test]
    fn owner_carries_the_purpose() {
        for purpose in [Purpose::Publisher, Purpose::RawWriter] {
            let owner = Namespace(3).owner("v", purpose.owner());
            assert_eq!(profile(&owner, 0).purpose, Some(purpose));
        }
        for (released, purpose) in [
            ("publisher", Some(Purpose::Publisher)),
            ("volume v (3): snapshot for publisher", Some(Purpose::Publisher)),
            ("writer, process 41", Some(Purpose::RawWriter)),
            ("volume v (3): writer, process 41", Some(Purpose::RawWriter)),
            ("snapshot for writer, process 41", None),
            ("volume publisher (3): orphan sweeper", None),
        ] {
            assert_eq!(profile(released, 0).purpose, purpose, "{released}");
        }
    }

    #[test]
    fn nonce_carries_the_release_and_the_recovery_class() {
        assert_eq!(encode_nonce(0x0123_4567_89ab_cdef), 0x9d51_a501_2345_6789);
        for (nonce, class) in [
            (0x9d51_a401_2345_6789, RecoveryClass::Unrestricted),
            (encode_nonce(0), RecoveryClass::Restricted),
            (encode_nonce(u64::MAX), RecoveryClass::Restricted),
        ] {
            assert_eq!(decode_nonce(nonce), (Release::Version5OrLater, class));
        }
        for random in [0, 0x9d51_a3ff_ffff_ffff, 0x9d51_a600_0000_0000, u64::MAX] {
            assert_eq!(decode_nonce(random), (Release::Version4, RecoveryClass::Unrestricted));
        }
    }
}
