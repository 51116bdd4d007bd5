//! The MD5 of an ETag, and the checksums that SDKs send and verify.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderValue};
use s3s::crypto::{Checksum as Hash, Crc32, Crc32c, Crc64Nvme, Md5, Sha1, Sha256};
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result, reply};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 5] =
        [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    /// The header or trailer that carries a checksum of this kind.
    pub(crate) const fn header(self) -> &'static str {
        match self {
            Self::Crc32 => "x-amz-checksum-crc32",
            Self::Crc32c => "x-amz-checksum-crc32c",
            Self::Crc64Nvme => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
        }
    }

    /// The algorithm that a request names, announces as a trailer, or sends a checksum of.
    pub(crate) fn of_request(headers: &HeaderMap) -> Result<Option<Self>> {
        if let Some(checksum) = Checksum::from_headers(headers) {
            return Ok(Some(checksum.algorithm));
        }
        let named = headers.get("x-amz-trailer").or(headers.get("x-amz-checksum-algorithm"));
        let Some(named) = named.map(HeaderValue::as_bytes) else { return Ok(None) };
        let is_named = |it: &Self| {
            [it.name(), it.header()].iter().any(|name| named.eq_ignore_ascii_case(name.as_bytes()))
        };
        Self::ALL.into_iter().find(is_named).map(Some).ok_or_else(unknown_algorithm)
    }
}

pub(crate) fn unknown_algorithm() -> Error {
    let message = "The supported checksums are CRC32, CRC32C, CRC64NVME, SHA1 and SHA256.";
    reply(Code::NotImplemented, message)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    /// In Base64. A checksum of the checksums of N parts ends in `-N`.
    pub(crate) value: String,
}

impl Checksum {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Algorithm::ALL.into_iter().find_map(|algorithm| {
            let value = String::from_utf8_lossy(headers.get(algorithm.header())?.as_bytes());
            Some(Self { algorithm, value: value.trim().to_owned() })
        })
    }

    /// The checksum of the checksums of `parts`. `None` unless each has one of `algorithm`.
    pub(crate) fn composite(algorithm: Algorithm, parts: &[Option<&Self>]) -> Option<Self> {
        let mut hasher = Hasher::new(algorithm);
        for part in parts {
            let part = part.filter(|part| part.algorithm == algorithm)?;
            hasher.update(&BASE64_STANDARD.decode(&part.value).ok()?);
        }
        Some(Self { algorithm, value: format!("{}-{}", hasher.finish().value, parts.len()) })
    }

    pub(crate) fn is_composite(&self) -> bool {
        self.value.contains('-')
    }

    /// The value of `x-amz-checksum-type`.
    pub(crate) fn kind(&self) -> &'static str {
        kind_name(self.is_composite())
    }

    /// Fails unless the client's checksum equals `computed`. A client may omit the number of parts.
    pub(crate) fn verify(&self, computed: Option<&Self>) -> Result<()> {
        let is_equal = |computed: &Self| {
            let hash = computed.value.split('-').next();
            self.algorithm == computed.algorithm
                && (self.value == computed.value || hash == Some(self.value.as_str()))
        };
        if computed.is_some_and(is_equal) {
            return Ok(());
        }
        let name = self.algorithm.name();
        Err(reply(Code::BadDigest, format!("The data does not match its {name} checksum.")))
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::from_str(&self.value) {
            headers.insert(self.algorithm.header(), value);
            headers.insert("x-amz-checksum-type", HeaderValue::from_static(self.kind()));
        }
    }
}

pub(crate) const fn kind_name(is_composite: bool) -> &'static str {
    if is_composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

/// Stores an `Option<Checksum>` in an XML type of `s3s`, which has a field for each algorithm.
macro_rules! with_checksum {
    ($output:expr, $checksum:expr) => {{
        use $crate::checksum::Algorithm;
        let mut output = $output;
        if let Some(checksum) = $checksum {
            let field = match checksum.algorithm {
                Algorithm::Crc32 => &mut output.checksum_crc32,
                Algorithm::Crc32c => &mut output.checksum_crc32c,
                Algorithm::Crc64Nvme => &mut output.checksum_crc64nvme,
                Algorithm::Sha1 => &mut output.checksum_sha1,
                Algorithm::Sha256 => &mut output.checksum_sha256,
            };
            *field = Some(checksum.value);
        }
        output
    }};
}
pub(crate) use with_checksum;

enum Hasher {
    Crc32(Crc32),
    Crc32c(Crc32c),
    Crc64Nvme(Crc64Nvme),
    Sha1(Sha1),
    Sha256(Sha256),
}

impl Hasher {
    fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Crc32 => Self::Crc32(Hash::new()),
            Algorithm::Crc32c => Self::Crc32c(Hash::new()),
            Algorithm::Crc64Nvme => Self::Crc64Nvme(Hash::new()),
            Algorithm::Sha1 => Self::Sha1(Hash::new()),
            Algorithm::Sha256 => Self::Sha256(Hash::new()),
        }
    }

    fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc32(hash) => hash.update(data),
            Self::Crc32c(hash) => hash.update(data),
            Self::Crc64Nvme(hash) => hash.update(data),
            Self::Sha1(hash) => hash.update(data),
            Self::Sha256(hash) => hash.update(data),
        }
    }

    fn finish(self) -> Checksum {
        let (algorithm, value) = match self {
            Self::Crc32(hash) => (Algorithm::Crc32, hash.finalize().to_vec()),
            Self::Crc32c(hash) => (Algorithm::Crc32c, hash.finalize().to_vec()),
            Self::Crc64Nvme(hash) => (Algorithm::Crc64Nvme, hash.finalize().to_vec()),
            Self::Sha1(hash) => (Algorithm::Sha1, hash.finalize().to_vec()),
            Self::Sha256(hash) => (Algorithm::Sha256, hash.finalize().to_vec()),
        };
        Checksum { algorithm, value: BASE64_STANDARD.encode(value) }
    }
}

/// The hashes of a stream of data.
#[derive(Default)]
pub(crate) struct Digests {
    md5: Option<Box<Md5>>,
    checksum: Option<Box<Hasher>>,
}

impl Digests {
    pub(crate) fn with_md5(algorithm: Option<Algorithm>) -> Self {
        Self { md5: Some(Box::default()), ..Self::without_md5(algorithm) }
    }

    pub(crate) fn without_md5(algorithm: Option<Algorithm>) -> Self {
        Self { md5: None, checksum: algorithm.map(|it| Box::new(Hasher::new(it))) }
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        if let Some(md5) = &mut self.md5 {
            md5.update(data);
        }
        if let Some(checksum) = &mut self.checksum {
            checksum.update(data);
        }
    }

    /// The MD5 in hexadecimal, which is empty if it was not computed, and the checksum.
    pub(crate) fn finish(self) -> (String, Option<Checksum>) {
        let md5 = self.md5.map(|md5| hex(md5.finalize()));
        (md5.unwrap_or_default(), self.checksum.map(|hasher| hasher.finish()))
    }
}

pub(crate) fn hex(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}

pub(crate) fn md5_hex(data: &[u8]) -> String {
    hex(Md5::checksum(data))
}
