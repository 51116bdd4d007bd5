//! The list of the packs that a backup has written while an earlier manifest was held.

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use super::names::PackId;

pub(crate) fn encode(packs: &[PackId]) -> Vec<u8> {
    let mut bytes: Vec<u8> = packs.iter().flat_map(|pack| pack.0).collect();
    bytes.extend(digest(&SHA256, &bytes).as_ref());
    bytes
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<PackId>> {
    let (body, checksum) = bytes.split_last_chunk::<SHA256_OUTPUT_LEN>()?;
    let (ids, rest) = body.as_chunks();
    let is_intact = rest.is_empty() && digest(&SHA256, body).as_ref() == checksum;
    is_intact.then(|| ids.iter().copied().map(PackId).collect())
}
