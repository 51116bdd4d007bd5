//! The encoding of a job spec in RPCs and the journal.
//!
//! Version 4 workers ignore unknown fields and properties, and read unknown input formats as text.
//! A job that such a worker could get wrong is therefore encoded in an envelope that the worker
//! fails to decode. The error message of that worker quotes [`UPGRADE_MESSAGE`].

use serde::{Deserialize, Serialize, de::IgnoredAny};

use super::{JobSpec, Program, mounts::MOUNTS};
use crate::{data::input::limit::MAX_RECORD_PROPERTY, error::Error};

/// The newest spec version that workers of this release run. Version 4 workers report 0.
pub(crate) const SPEC_VERSION: u32 = 9;
/// The first spec version whose workers report the load of other jobs, and return queued attempts.
pub(crate) const SHARING_VERSION: u32 = 9;
/// The first spec version whose workers know CSV input, combined files and the strict shell.
const STREAMING_OPTIONS_VERSION: u32 = 9;
/// The first spec version whose workers check the versions of input files. No job requires it.
pub(crate) const INPUT_CHECK_VERSION: u32 = 8;
/// The first spec version whose workers know the submitter's mounts.
const MOUNTS_VERSION: u32 = 7;
/// The first spec version whose workers limit the length of records, and can omit their keys.
const RECORD_SETTINGS_VERSION: u32 = 6;
/// The first spec version whose workers decode the envelope.
pub(crate) const ENVELOPE_VERSION: u32 = 5;
/// The property that holds the spec version that a job requires.
const REQUIRED_VERSION: &str = "plumeria.job.version";
/// The start of an encoded [`Envelope`]. A bare spec starts with its name.
const ENVELOPE_PREFIX: &[u8] = br#"{"program":"#;
const UPGRADE_MESSAGE: &str = "this job needs a newer release of Plumeria: upgrade this worker";

#[derive(Serialize, Deserialize)]
struct Envelope<S> {
    /// Takes the place of [`JobSpec::program`], where version 4 expects the name of a variant.
    program: String,
    version: u32,
    spec: S,
}

/// Whether version 4 workers fail to decode the encoded spec.
fn is_enveloped(encoded: &[u8]) -> bool {
    encoded.starts_with(ENVELOPE_PREFIX)
}

/// The spec version that a worker needs to decode the encoded spec.
pub(crate) fn encoded_version(encoded: &[u8]) -> u32 {
    serde_json::from_slice::<Envelope<IgnoredAny>>(encoded).map_or(0, |envelope| envelope.version)
}

/// Whether the job has options that a job proxy of 0.5.0 would drop from the spec.
#[must_use]
pub fn needs_current_proxy(spec: &JobSpec) -> bool {
    spec.version_of_options() >= STREAMING_OPTIONS_VERSION
}

impl JobSpec {
    /// Keeps version 4 workers from running or coordinating the job.
    pub(crate) fn exclude_version_4_workers(&mut self) {
        self.require_version(ENVELOPE_VERSION);
    }

    /// Keeps workers before the spec version `version` from running or coordinating the job.
    pub(crate) fn require_version(&mut self, version: u32) {
        let version = version.max(self.given_version());
        self.properties.insert(REQUIRED_VERSION.to_owned(), version.to_string());
    }

    fn given_version(&self) -> u32 {
        let given = self.properties.get(REQUIRED_VERSION);
        given.map_or(0, |text| text.parse().unwrap_or(0).clamp(ENVELOPE_VERSION, SPEC_VERSION))
    }

    /// The spec version that a worker must report to take part in the job.
    pub(crate) fn required_version(&self) -> u32 {
        self.given_version().max(self.version_of_options())
    }

    /// The first spec version whose workers implement all of the job's options.
    fn version_of_options(&self) -> u32 {
        if matches!(&self.program, Program::Streaming(program) if program.has_version_9_options()) {
            return STREAMING_OPTIONS_VERSION;
        }
        if self.properties.contains_key(MOUNTS) {
            return MOUNTS_VERSION;
        }
        let omits_key = matches!(&self.program, Program::Streaming(program) if program.omits_key);
        if omits_key || self.properties.contains_key(MAX_RECORD_PROPERTY) {
            return RECORD_SETTINGS_VERSION;
        }
        let has_escapes = |path: &String| *fs::path::unescape(path) != *path.as_bytes();
        let is_required = self.has_format_settings()
            || self.volume() != wire::rights::MAIN_VOLUME
            || has_escapes(&self.output);
        if is_required { ENVELOPE_VERSION } else { 0 }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let encoded = match self.required_version() {
            0 => serde_json::to_vec(self),
            version => serde_json::to_vec(&Envelope {
                program: UPGRADE_MESSAGE.into(),
                version,
                spec: self,
            }),
        };
        encoded.unwrap_or_default()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let invalid = |error| Error::Spec(format!("cannot decode the job spec: {error}"));
        if !is_enveloped(bytes) {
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
    use super::{JobSpec, UPGRADE_MESSAGE};
    use crate::data::codec::Codec;

    /// Decodes a spec as version 4 does.
    fn decode_as_version_4(spec: &JobSpec) -> Result<JobSpec, String> {
        serde_json::from_slice(&spec.encode()).map_err(|error| error.to_string())
    }

    #[test]
    fn only_new_settings_exclude_version_5_workers() {
        let version = |options: &str| {
            let line = format!("-input /a -output /b -mapper cat {options}");
            let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            crate::streaming_options(&words).unwrap().spec.required_version()
        };
        assert_eq!(version("-io rawbytes -D stream.map.input.ignoreKey=true"), 5);
        assert_eq!(version("-D plumeria.record.max.bytes=1m"), 6);
        let omit_key = "-inputformat KeyValueTextInputFormat -D stream.map.input.ignoreKey=true";
        assert_eq!(version(omit_key), 6);
    }

    #[test]
    fn new_streaming_options_exclude_version_8_workers_and_proxies() {
        for (options, version) in [
            ("-inputformat CsvInputFormat", 9),
            ("-inputformat org.apache.hadoop.mapred.lib.CombineTextInputFormat", 9),
            ("-D plumeria.shell=strict", 9),
            ("-D plumeria.shell=true -inputformat TextInputFormat", 0),
        ] {
            let line = format!("-input /a -output /b -mapper cat {options}");
            let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            let spec = crate::streaming_options(&words).unwrap().spec;
            assert_eq!(super::encoded_version(&spec.encode()), version, "{options}");
            assert_eq!(super::needs_current_proxy(&spec), version == 9, "{options}");
            assert_eq!(JobSpec::decode(&spec.encode()).unwrap(), spec);
        }
    }

    #[test]
    fn mount_of_a_directory_excludes_version_6_workers() {
        for (root, version) in [("", 0), ("/team", 7)] {
            let (mut spec, mut mounts) = (JobSpec::default(), crate::Mounts::default());
            mounts.add("/mnt".to_owned(), root.to_owned());
            spec.set_mounts(&mounts);
            assert_eq!(spec.required_version(), version);
            assert_eq!(JobSpec::decode(&spec.encode()).unwrap(), spec);
        }
    }

    #[test]
    fn version_4_decodes_only_what_it_implements() {
        let gzip = JobSpec::default().with_output_codec(Codec::Gzip);
        assert_eq!(decode_as_version_4(&gzip), Ok(gzip));
        for spec in [
            JobSpec::default().with_output_codec(Codec::Zstd),
            JobSpec::default().with_raw_input(),
            JobSpec::default().with_volume("other"),
            JobSpec::default().with_lines_per_map(1.try_into().unwrap()),
            JobSpec { output: fs::path::escape(b"/caf\xe9").into(), ..JobSpec::default() },
        ] {
            assert!(decode_as_version_4(&spec).unwrap_err().contains(UPGRADE_MESSAGE));
            assert_eq!(JobSpec::decode(&spec.encode()).unwrap(), spec);
        }
    }
}
