//! The verified origin of a job.
//!
//! A job's journal lies in its output directory, where users can change it. On a secured cluster,
//! workers therefore record in the registry who submitted which job, and resume only a journal that
//! matches the record.

use prost::Message as _;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{
    data::{files::User, input::plan::Split},
    proto::Piece,
};

/// Who submitted a job, and what was submitted. Sent in pings and stored in the registry as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Submitter {
    pub(crate) user: User,
    /// SHA-256 of the job's spec and input.
    digest: Vec<u8>,
}

impl Submitter {
    /// Describes the job with the encoded `spec`.
    pub(crate) fn new(user: &User, spec: &[u8], splits: &[Split]) -> Self {
        let mut context = Context::new(&SHA256);
        let mut add = |tag: u8, bytes: &[u8]| {
            context.update(&[tag]);
            context.update(&(bytes.len() as u64).to_le_bytes());
            context.update(bytes);
        };
        add(b'j', spec);
        for split in splits {
            add(b's', &[]);
            for piece in &split.pieces {
                // The digest is stored, and earlier jobs have pieces without a version.
                add(b'p', &Piece { version: None, ..piece.clone() }.encode_to_vec());
            }
        }
        Self { user: user.clone(), digest: context.finish().as_ref().to_vec() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// `None` for invalid bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::{Piece, Split, Submitter, User};
    use crate::proto::FileVersion;

    #[test]
    fn piece_of_an_older_journal_has_the_same_digest() {
        let old = r#"{"ino":5,"offset":0,"length":9,"last":true,"path":"/a"}"#;
        let old: Piece = serde_json::from_str(old).unwrap();
        let new = Piece { version: Some(FileVersion::default()), ..old.clone() };
        let submitter = |piece| {
            let split = Split { pieces: vec![piece], ..Split::default() };
            Submitter::new(&User::default(), b"", &[split])
        };
        assert_eq!(submitter(old), submitter(new));
    }
}
