//! The key of a repository, and what is derived from it: ciphers and fingerprints.

use std::fmt;

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk, Salt},
};

use super::block::BLOCK_BYTES;

/// The bytes that sealing adds.
pub(crate) const TAG_BYTES: usize = 16;

/// Identifies the content of a block.
pub(crate) type Fingerprint = [u8; TAG_BYTES];

/// The secret from which all keys of a repository are derived.
pub struct Key {
    secret: Prk,
    fingerprints: Cipher,
    /// The XOR of the two tags that [`Self::fingerprint`] describes.
    tag_difference: u128,
}

impl Key {
    /// The key of a key file with these contents.
    #[must_use]
    pub fn new(file: &[u8]) -> Self {
        let secret = Salt::new(HKDF_SHA256, b"plumeria backup").extract(file.trim_ascii());
        let (fingerprints, zeros) = (Cipher::derive(&secret, "fingerprints"), vec![0; BLOCK_BYTES]);
        let tag_difference =
            u128::from_ne_bytes(fingerprints.tag(&zeros)) ^ fingerprints.tag_as_text(zeros);
        Self { secret, fingerprints, tag_difference }
    }

    /// The cipher of the object with this name.
    pub(crate) fn cipher(&self, name: impl fmt::Display) -> Cipher {
        Cipher::derive(&self.secret, &name.to_string())
    }

    /// GMAC as a keyed hash, which is many times as fast as SHA-256. Two fingerprints would reveal
    /// how to make blocks collide, so they are stored only in encrypted form.
    ///
    /// `ring` hashes associated data 16 bytes at a time, which is slower than encrypting it. GHASH is
    /// linear, so the tags of a block as associated data and as text differ by a constant.
    pub(crate) fn fingerprint(&self, block: &[u8]) -> Fingerprint {
        assert_eq!(block.len(), BLOCK_BYTES, "the constant depends on the length");
        (self.fingerprints.tag_as_text(block.to_vec()) ^ self.tag_difference).to_ne_bytes()
    }

    /// A public value by which the repository `id` recognizes this key.
    pub(crate) fn check_value(&self, id: &str) -> [u8; TAG_BYTES] {
        self.cipher(format_args!("key check {id}")).tag(&[])
    }
}

/// What a frame holds. A frame opens only as what it was sealed as.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Pages { address: u64, pages: u16 },
    Index { chunk: u64 },
    Summary,
    Table,
}

impl Content {
    fn associated_data(self) -> [u8; 11] {
        let (kind, number, pages) = match self {
            Self::Pages { address, pages } => (1, address, pages),
            Self::Index { chunk } => (2, chunk, 0),
            Self::Summary => (3, 0, 0),
            Self::Table => (4, 0, 0),
        };
        let mut data = [kind; 11];
        data[1..9].copy_from_slice(&number.to_le_bytes());
        data[9..].copy_from_slice(&pages.to_le_bytes());
        data
    }
}

/// Seals and opens the frames of one object. The nonce of a frame is its offset.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    fn derive(secret: &Prk, purpose: &str) -> Self {
        let info = [purpose.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM).expect("32 bytes are within HKDF's limit");
        Self(LessSafeKey::new(UnboundKey::from(key)))
    }

    /// Appends `plain` to `object` as a frame.
    pub(crate) fn seal(&self, object: &mut Vec<u8>, content: Content, plain: &[u8]) {
        self.seal_at(object.len(), content, plain, object);
    }

    /// Appends the frame that its object has at `offset` to `buffer`.
    pub(crate) fn seal_at(
        &self,
        offset: usize,
        content: Content,
        plain: &[u8],
        buffer: &mut Vec<u8>,
    ) {
        let (start, data) = (buffer.len(), Aad::from(content.associated_data()));
        buffer.extend_from_slice(plain);
        let tag = self.0.seal_in_place_separate_tag(nonce(offset), data, &mut buffer[start..]);
        buffer.extend_from_slice(tag.expect("a frame is within GCM's limit").as_ref());
    }

    /// Decrypts the frame that was read at `offset`. Returns `None` if it is not authentic.
    pub(crate) fn open(&self, offset: usize, content: Content, frame: &[u8]) -> Option<Vec<u8>> {
        let (mut plain, data) = (frame.to_vec(), Aad::from(content.associated_data()));
        let length = self.0.open_in_place(nonce(offset), data, &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }

    /// The tag for a zero nonce, no text, and `data` as associated data.
    fn tag(&self, data: &[u8]) -> [u8; TAG_BYTES] {
        self.tag_for_zero_nonce(data, &mut [])
    }

    /// The tag for a zero nonce and `text`. The nonce is reused, so the cipher text is dropped.
    fn tag_as_text(&self, mut text: Vec<u8>) -> u128 {
        u128::from_ne_bytes(self.tag_for_zero_nonce(&[], &mut text))
    }

    fn tag_for_zero_nonce(&self, data: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(nonce(0), Aad::from(data), text);
        let mut bytes = [0; TAG_BYTES];
        bytes.copy_from_slice(tag.expect("a block is within GCM's limit").as_ref());
        bytes
    }
}

fn nonce(offset: usize) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&(offset as u64).to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_the_tag_of_associated_data() {
        for secret in [&b"one"[..], b"another"] {
            let key = Key::new(secret);
            let block: Vec<u8> =
                (0..BLOCK_BYTES).map(|at| (at * secret.len() % 251) as u8).collect();
            assert_eq!(key.fingerprint(&block), key.fingerprints.tag(&block));
        }
    }
}
