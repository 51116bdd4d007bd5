//! The encoding of a job spec in RPCs and the journal: an envelope with the version that a worker
//! needs. A job of this release therefore never runs on a worker of an earlier one.
//!
//! The journal of an unfinished job may have a bare spec, or an envelope of an earlier version.

use serde::{Deserialize, Serialize, de::IgnoredAny};

use super::JobSpec;
use crate::error::Error;

/// The version of this release's jobs. Its workers also run the earlier ones.
pub(crate) const SPEC_VERSION: u32 = wire::VERSIONS.newest.0 as u32;
/// The start of an encoded [`Envelope`]. A bare spec starts with its name.
const ENVELOPE_PREFIX: &[u8] = br#"{"program":"#;
const UPGRADE_MESSAGE: &str = "this job needs a newer release of Plumeria: upgrade this worker";

#[derive(Serialize, Deserialize)]
struct Envelope<S> {
    /// Makes the [prefix](ENVELOPE_PREFIX). The value is not read.
    program: String,
    version: u32,
    spec: S,
}

/// The spec version that a worker needs to take part in the job; 0 for a bare spec.
pub(crate) fn encoded_version(encoded: &[u8]) -> u32 {
    serde_json::from_slice::<Envelope<IgnoredAny>>(encoded).map_or(0, |envelope| envelope.version)
}

impl JobSpec {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let envelope = Envelope { program: String::new(), version: SPEC_VERSION, spec: self };
        serde_json::to_vec(&envelope).unwrap_or_default()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let invalid = |error| Error::Spec(format!("cannot decode the job spec: {error}"));
        if !bytes.starts_with(ENVELOPE_PREFIX) {
            return serde_json::from_slice(bytes).map_err(invalid);
        }
        let envelope: Envelope<Self> = serde_json::from_slice(bytes).map_err(invalid)?;
        if envelope.version > SPEC_VERSION {
            return Err(Error::Spec(UPGRADE_MESSAGE.to_owned()));
        }
        Ok(envelope.spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_version_is_refused() {
        let spec = JobSpec::default();
        assert_eq!(encoded_version(&spec.encode()), SPEC_VERSION);
        assert_eq!(JobSpec::decode(&serde_json::to_vec(&spec).unwrap()).unwrap(), spec);
        for version in 5..=SPEC_VERSION + 1 {
            let envelope = Envelope { program: String::new(), version, spec: &spec };
            match JobSpec::decode(&serde_json::to_vec(&envelope).unwrap()) {
                Ok(decoded) => assert!(version <= SPEC_VERSION && decoded == spec),
                Err(error) => {
                    assert!(version > SPEC_VERSION && error.to_string().contains(UPGRADE_MESSAGE));
                }
            }
        }
    }

    #[test]
    fn spec_without_a_user_is_refused() {
        let mut bare = serde_json::to_value(JobSpec::default()).unwrap();
        bare.as_object_mut().unwrap().remove("user").unwrap();
        let error = JobSpec::decode(bare.to_string().as_bytes()).unwrap_err().to_string();
        assert!(error.contains("missing field `user`"), "{error}");
    }
}
