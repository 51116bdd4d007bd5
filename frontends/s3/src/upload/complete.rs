//! Completes a multipart upload. Files share no extents, so the parts are copied into a new file.

use fs::permissions::READ;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::oneshot;

use super::{Upload, remove_upload};
use crate::{
    bucket::{Bucket, Charge},
    checksum::{Algorithm, Checksum, Digests, md5_hex},
    conditions::Conditions,
    error::{Code, Error, Result, reply, retry},
    key::Key,
    limits::{MAX_OBJECT_BYTES, MIN_PART_BYTES},
    object::Object,
    reader::Reader,
    record::Content,
};

/// The parts whose records are read at a time.
const MAX_CONCURRENT_LOADS: usize = 32;

/// A part as the client lists it.
pub(crate) struct WantedPart {
    pub(crate) number: u32,
    pub(crate) etag: String,
    pub(crate) checksum: Option<Checksum>,
}

/// A request to complete an upload.
pub(crate) struct Completion {
    pub(crate) bucket: Bucket,
    pub(crate) key: Key,
    pub(crate) id: String,
    pub(crate) parts: Vec<WantedPart>,
    pub(crate) conditions: Conditions,
    /// The checksum and the size that the client expects of the object.
    pub(crate) checksum: Option<Checksum>,
    pub(crate) size: Option<i64>,
}

impl Completion {
    /// Succeeds also if this upload has already made the object, because the client may have missed
    /// the first reply. Signals `accept` when only the copy is left.
    pub(crate) async fn run(self, accept: oneshot::Sender<()>) -> Result<Content> {
        let content = match self.earlier_result().await? {
            Some(content) => content,
            None => match self.assemble(accept).await {
                Ok(content) => return Ok(content),
                Err(error) => self.concurrent_result().await?.ok_or(error)?,
            },
        };
        // The gateway that made the object may have died. If this fails, the parts expire.
        if let Ok(upload) = Upload::open(&self.bucket, &self.key, &self.id).await {
            let _ = upload.remove(&self.bucket).await;
        }
        Ok(content)
    }

    /// The object, if a request for the same parts has made it.
    async fn earlier_result(&self) -> Result<Option<Content>> {
        let is_same = |object: &Object| {
            let Content { upload, etag, checksum, .. } = &object.content;
            upload.as_ref() == Some(&self.id)
                && *etag == composite_etag(&self.parts)
                && self.size.is_none_or(|size| u64::try_from(size) == Ok(object.size()))
                && self.checksum.as_ref().is_none_or(|it| it.verify(checksum.as_ref()).is_ok())
        };
        let object = retry(|| self.bucket.object(&self.key)).await?;
        let Some(object) = object.filter(is_same) else { return Ok(None) };
        object.node.fs.fsync(object.node.ino()).await?;
        Ok(Some(object.content))
    }

    /// As [`Self::earlier_result`], after any other gateway has finished ending the upload.
    async fn concurrent_result(&self) -> Result<Option<Content>> {
        if let Ok(upload) = Upload::open(&self.bucket, &self.key, &self.id).await {
            let _ = upload.end_with(&self.bucket, async { Ok(()) }).await;
        }
        self.earlier_result().await
    }

    async fn assemble(&self, accept: oneshot::Sender<()>) -> Result<Content> {
        let bucket = &self.bucket;
        let upload = Upload::open(bucket, &self.key, &self.id).await?;
        let parts = self.open_parts(&upload).await?;
        let sizes: Vec<u64> = parts.iter().map(Object::size).collect();
        self.check_sizes(&sizes)?;
        let (algorithm, is_composite) = match (upload.record.algorithm, &self.checksum) {
            (None, Some(expected)) => (Some(expected.algorithm), expected.is_composite()),
            (algorithm, _) => (algorithm, upload.record.is_composite),
        };

        if is_composite && let (Some(expected), Some(algorithm)) = (&self.checksum, algorithm) {
            expected.verify(composite_checksum(algorithm, &parts).as_ref())?;
        }
        let charge = self.charge(&parts).await?;
        let mut file = bucket.new_file(&self.key, &self.conditions, charge).await?;
        file.check_space(sizes.iter().sum()).await?;
        let _ = accept.send(());
        let mut digests = Digests::without_md5(algorithm.filter(|_| !is_composite));
        for part in &parts {
            file.append(&mut Reader::new(part, 0..part.size()), &mut digests).await?;
        }
        let checksum = digests.finish().1.or_else(|| composite_checksum(algorithm?, &parts));
        if let Some(expected) = &self.checksum {
            expected.verify(checksum.as_ref())?;
        }
        let mut content = Content {
            etag: composite_etag(&self.parts),
            checksum,
            upload: Some(self.id.clone()),
            ..Content::default()
        };
        content.set_part_sizes(&sizes);
        let file = file.finish(upload.record.headers.clone(), content).await?;
        let end = async {
            if charge == Charge::WhenNamed {
                retry(|| bucket.check_store(&self.key, &self.conditions)).await?;
                self.delete_parts(&upload, parts).await?;
            }
            bucket
                .store(&self.key, &self.conditions, &file, upload.record.audience, charge)
                .await?;
            // If this fails, the parts expire.
            let _ = remove_upload(&upload.directory).await;
            Ok(())
        };
        upload.end_with(bucket, end).await?;
        Ok(file.content)
    }

    /// Frees the quota for the copy. If both counted, another writer could be refused for no reason.
    async fn delete_parts(&self, upload: &Upload, parts: Vec<Object>) -> Result<()> {
        for (Object { node, .. }, wanted) in parts.into_iter().zip(&self.parts) {
            node.try_remove(&upload.directory).await?;
            if node.current_attributes().await?.nlink != 0 {
                return Err(invalid_part(wanted.number));
            }
        }
        Ok(())
    }

    /// The quota need not hold the object twice if deleting the parts frees as much in it.
    async fn charge(&self, parts: &[Object]) -> Result<Charge> {
        let (fs, names) = (&self.bucket.root.fs, self.key.directories());
        let quota = fs.quota_root(self.bucket.walk(&names).await?.directory.ino()).await?;
        if quota.is_none() {
            return Ok(Charge::AsItGrows);
        }
        for Object { node, .. } in parts {
            if node.attributes.nlink != 1 || fs.quota_root(node.ino()).await? != quota {
                return Ok(Charge::AsItGrows);
            }
        }
        Ok(Charge::WhenNamed)
    }

    /// Open parts keep their data if they are replaced meanwhile.
    async fn open_parts(&self, upload: &Upload) -> Result<Vec<Object>> {
        if !self.parts.is_sorted_by(|a, b| a.number < b.number) {
            return Err(reply(Code::InvalidPartOrder, "The part numbers must ascend."));
        }
        let mut loads = Vec::new();
        for wanted in &self.parts {
            loads.push(self.open_part(upload, wanted));
        }
        stream::iter(loads).buffered(MAX_CONCURRENT_LOADS).try_collect().await
    }

    async fn open_part(&self, upload: &Upload, wanted: &WantedPart) -> Result<Object> {
        let part = upload.part(&self.bucket, wanted.number).await?;
        let part = part.filter(|part| {
            part.content.etag == wanted.etag
                && (wanted.checksum.is_none() || wanted.checksum == part.content.checksum)
        });
        let part = part.ok_or_else(|| invalid_part(wanted.number))?;
        // The upload's owner can link any file into its directory.
        part.node.require(&self.bucket.user, READ).await?;
        Ok(part)
    }

    fn check_sizes(&self, sizes: &[u64]) -> Result<()> {
        if sizes.iter().rev().skip(1).any(|size| *size < MIN_PART_BYTES) {
            return Err(reply(Code::EntityTooSmall, "Each part but the last needs 5 MiB."));
        }
        let total: u64 = sizes.iter().sum();
        if total > MAX_OBJECT_BYTES {
            return Err(reply(Code::EntityTooLarge, "An object has at most 5 TiB."));
        }
        if self.size.is_some_and(|size| u64::try_from(size) != Ok(total)) {
            let message = format!("The parts have {total} bytes, unlike x-amz-mp-object-size.");
            return Err(reply(Code::InvalidRequest, message));
        }
        Ok(())
    }
}

fn invalid_part(number: u32) -> Error {
    let message = format!("Part {number} is missing, or has another ETag or checksum.");
    reply(Code::InvalidPart, message)
}

/// The MD5 of the parts' MD5s, and their number.
fn composite_etag(parts: &[WantedPart]) -> String {
    let md5 = |part: &WantedPart| u128::from_str_radix(&part.etag, 16).unwrap_or_default();
    let md5s: Vec<u8> = parts.iter().map(md5).flat_map(u128::to_be_bytes).collect();
    format!("{}-{}", md5_hex(&md5s), parts.len())
}

fn composite_checksum(algorithm: Algorithm, parts: &[Object]) -> Option<Checksum> {
    let checksums: Vec<_> = parts.iter().map(|part| part.content.checksum.as_ref()).collect();
    Checksum::composite(algorithm, &checksums)
}
