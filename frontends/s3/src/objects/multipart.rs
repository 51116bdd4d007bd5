//! Starts, completes, aborts and lists multipart uploads. `put` and `copy` store their parts.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fs::permissions::SEARCH;
use futures_util::FutureExt as _;
use s3s::{S3Error, S3Request, S3Response, dto};
use tokio::sync::oneshot;

use super::{
    Objects,
    list::{Encoding, page_size, query},
    owner,
};
use crate::{
    audience::Audience,
    bucket::detach,
    checksum::{Algorithm, Checksum, kind_name, with_checksum},
    conditions::Conditions,
    error::{Code, Result, reply},
    headers::StoredHeaders,
    key::Key,
    listing::Query,
    object::timestamp,
    record::{Content, UploadRecord},
    upload::{Completion, Upload, UploadArea, WantedPart, part_number},
};

/// A completion that has passed its checks and takes longer starts its reply, and sends spaces to keep
/// the connection alive.
const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(35);
/// The same for Amazon's SDKs, some of which tolerate less silence. For other clients that would be too
/// early: `object_store` gives up after 30 s, and repeats the request only if no reply has begun.
const SDK_KEEP_ALIVE_AFTER: Duration = Duration::from_secs(5);

/// Is in the extensions of such a reply, and is set if the completion then fails. Some clients take
/// every complete reply with status 200 for a success.
#[derive(Clone, Default)]
pub(crate) struct LateFailure(pub(crate) Arc<AtomicBool>);

fn checksum_algorithm(record: &UploadRecord) -> Option<dto::ChecksumAlgorithm> {
    record.algorithm.map(|algorithm| dto::ChecksumAlgorithm::from_static(algorithm.name()))
}

fn checksum_type(record: &UploadRecord) -> Option<dto::ChecksumType> {
    record.algorithm.map(|_| dto::ChecksumType::from_static(kind_name(record.is_composite)))
}

fn initiator(upload: &Upload) -> dto::Initiator {
    let dto::Owner { display_name, id } = owner(upload.directory.attributes.uid);
    dto::Initiator { display_name, id }
}

pub(super) async fn create_multipart_upload(
    objects: &Objects,
    request: S3Request<dto::CreateMultipartUploadInput>,
) -> Result<S3Response<dto::CreateMultipartUploadOutput>> {
    let bucket = objects.writer(&request)?.bucket(&request.input.bucket).await?;
    let input = request.input;
    let key = Key::parse(&input.key)?;
    let algorithm = Algorithm::of_request(&request.headers)?;
    let is_composite = match &input.checksum_type {
        Some(kind) => kind.as_str() == dto::ChecksumType::COMPOSITE,
        None => algorithm != Some(Algorithm::Crc64Nvme),
    };
    let headers = StoredHeaders::from_request(&request.headers)?;
    let audience = Audience::of_request(&request.headers);
    let record = UploadRecord { key: input.key, headers, algorithm, is_composite, audience };
    let id = Upload::create(&bucket, &key, &record).await?;
    Ok(S3Response::new(dto::CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        checksum_algorithm: checksum_algorithm(&record),
        checksum_type: checksum_type(&record),
        key: Some(record.key),
        upload_id: Some(id),
        ..Default::default()
    }))
}

fn wanted_part(part: dto::CompletedPart) -> Result<WantedPart> {
    let checksums = [
        (Algorithm::Crc32, part.checksum_crc32),
        (Algorithm::Crc32c, part.checksum_crc32c),
        (Algorithm::Crc64Nvme, part.checksum_crc64nvme),
        (Algorithm::Sha1, part.checksum_sha1),
        (Algorithm::Sha256, part.checksum_sha256),
    ];
    Ok(WantedPart {
        number: part_number(part.part_number.unwrap_or_default())?,
        etag: part.e_tag.map(dto::ETag::into_value).unwrap_or_default(),
        checksum: checksums.into_iter().find_map(|(algorithm, value)| {
            Some(Checksum { algorithm, value: value.filter(|value| !value.is_empty())? })
        }),
    })
}

pub(super) async fn complete_multipart_upload(
    objects: &Objects,
    request: S3Request<dto::CompleteMultipartUploadInput>,
) -> Result<S3Response<dto::CompleteMultipartUploadOutput>> {
    let bucket = objects.writer(&request)?.bucket(&request.input.bucket).await?;
    let is_sdk = request.headers.contains_key("amz-sdk-invocation-id");
    let input = request.input;
    let parts = input.multipart_upload.and_then(|upload| upload.parts).unwrap_or_default();
    if parts.is_empty() {
        return Err(reply(Code::MalformedXML, "An upload needs at least one part."));
    }
    let completion = Completion {
        bucket,
        key: Key::parse(&input.key)?,
        id: input.upload_id,
        parts: parts.into_iter().map(wanted_part).collect::<Result<_>>()?,
        conditions: Conditions::of_target(&request.headers),
        checksum: Checksum::from_headers(&request.headers),
        size: input.mpu_object_size,
    };
    let (world, turn) = (objects.world.clone(), objects.completions.of(&completion.id));
    let (is_repeated, (accept, accepted)) = (turn.try_lock().is_err(), oneshot::channel());
    let mut work = Box::pin(async move {
        let turn = turn.lock_owned().await;
        let content = detach(&world, completion.run(accept).inspect(move |_| drop(turn))).await?;
        Ok(describe(content, input.bucket, input.key))
    });
    let is_slow = async {
        objects
            .world
            .clock
            .sleep(if is_sdk { SDK_KEEP_ALIVE_AFTER } else { KEEP_ALIVE_AFTER })
            .await;
        if !is_repeated && accepted.await.is_err() {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        output = &mut work => return output.map(S3Response::new),
        () = is_slow => {}
    }
    let failure = LateFailure::default();
    let has_failed = Arc::clone(&failure.0);
    let report = move |output: Result<_>| {
        output.map_err(S3Error::from).inspect_err(|error| {
            tracing::warn!(%error, "S3 upload has failed after its reply began");
            has_failed.store(true, Ordering::SeqCst);
        })
    };
    let future = Some(work.map(report).boxed());
    let mut response =
        S3Response::new(dto::CompleteMultipartUploadOutput { future, ..Default::default() });
    response.extensions.insert(failure);
    Ok(response)
}

fn describe(content: Content, bucket: String, key: String) -> dto::CompleteMultipartUploadOutput {
    let kind = content.checksum.as_ref().map(Checksum::kind);
    let output = dto::CompleteMultipartUploadOutput {
        location: Some(format!("/{bucket}/{key}")),
        bucket: Some(bucket),
        key: Some(key),
        e_tag: Some(dto::ETag::Strong(content.etag)),
        checksum_type: kind.map(dto::ChecksumType::from_static),
        ..Default::default()
    };
    with_checksum!(output, content.checksum)
}

pub(super) async fn abort_multipart_upload(
    objects: &Objects,
    request: S3Request<dto::AbortMultipartUploadInput>,
) -> Result<S3Response<dto::AbortMultipartUploadOutput>> {
    let input = &request.input;
    let bucket = objects.writer(&request)?.bucket(&input.bucket).await?;
    let upload = Upload::open(&bucket, &Key::parse(&input.key)?, &input.upload_id).await?;
    upload.remove(&bucket).await?;
    Ok(S3Response::new(dto::AbortMultipartUploadOutput::default()))
}

pub(super) async fn list_parts(
    objects: &Objects,
    request: S3Request<dto::ListPartsInput>,
) -> Result<S3Response<dto::ListPartsOutput>> {
    let bucket = objects.reader(&request)?.bucket(&request.input.bucket).await?;
    let input = request.input;
    let upload = Upload::open(&bucket, &Key::parse(&input.key)?, &input.upload_id).await?;
    let max = page_size(input.max_parts)?;
    let after = input.part_number_marker.unwrap_or_default();
    let mut numbers = upload.part_numbers().await?;
    numbers.retain(|number| number.cast_signed() > after);
    let is_truncated = max > 0 && numbers.len() > max;
    numbers.truncate(max);
    let mut parts = Vec::new();
    for number in &numbers {
        let Some(object) = upload.part(&bucket, *number).await? else { continue };
        let part = dto::Part {
            part_number: Some(number.cast_signed()),
            last_modified: Some(object.last_modified()),
            size: Some(object.size().cast_signed()),
            e_tag: Some(dto::ETag::Strong(object.content.etag)),
            ..Default::default()
        };
        parts.push(with_checksum!(part, object.content.checksum));
    }
    Ok(S3Response::new(dto::ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        checksum_algorithm: checksum_algorithm(&upload.record),
        checksum_type: checksum_type(&upload.record),
        initiator: Some(initiator(&upload)),
        owner: Some(owner(upload.directory.attributes.uid)),
        storage_class: Some(dto::StorageClass::from_static(dto::StorageClass::STANDARD)),
        max_parts: Some(max as i32),
        part_number_marker: Some(after),
        next_part_number_marker: numbers.last().map(|number| number.cast_signed()),
        is_truncated: Some(is_truncated),
        parts: Some(parts),
        ..Default::default()
    }))
}

/// The first entries of a listing of uploads, by key and ID. A common prefix has neither an ID nor an
/// upload.
struct UploadPage<'a> {
    query: &'a Query,
    after_id: Option<&'a str>,
    entries: BTreeMap<(String, String), Option<Upload>>,
}

impl UploadPage<'_> {
    /// Keeps one entry more than the page has, which shows that there is another page.
    fn add(&mut self, upload: Upload) {
        let (query, key) = (self.query, upload.record.key.clone());
        if !key.starts_with(&query.prefix) {
            return;
        }
        let is_later_upload = self.after_id.is_some_and(|after| upload.id() > after);
        match query.common_prefix(&key) {
            Some(prefix) if prefix > query.after.as_str() => {
                self.entries.insert((prefix.to_owned(), String::new()), None);
            }
            None if key > query.after || (key == query.after && is_later_upload) => {
                self.entries.insert((key, upload.id().to_owned()), Some(upload));
            }
            _ => {}
        }
        if self.entries.len() > query.max_keys + 1 {
            self.entries.pop_last();
        }
    }
}

pub(super) async fn list_multipart_uploads(
    objects: &Objects,
    request: S3Request<dto::ListMultipartUploadsInput>,
) -> Result<S3Response<dto::ListMultipartUploadsOutput>> {
    let bucket = objects.reader(&request)?.bucket(&request.input.bucket).await?;
    bucket.root.require(&bucket.user, SEARCH).await?;
    let input = request.input;
    let encoding = Encoding::new(input.encoding_type.as_ref())?;
    let query = query(input.prefix, input.delimiter, input.key_marker, input.max_uploads)?;
    let after_id = input.upload_id_marker.as_deref().filter(|id| !id.is_empty());
    let mut page = UploadPage { query: &query, after_id, entries: BTreeMap::new() };
    let mut areas = UploadArea::of_quotas(&bucket.root.fs, bucket.root.ino()).await?;
    areas.extend(UploadArea::of(&bucket.root).await?);
    for area in &areas {
        for id in area.ids().await? {
            if let Some(upload) = area.upload(&id).await?.filter(|it| it.is_usable_by(&bucket)) {
                page.add(upload);
            }
        }
    }
    let mut entries = page.entries;
    let has_more = entries.len() > query.max_keys && entries.pop_last().is_some();
    let next = entries.keys().next_back().filter(|_| has_more).cloned();
    let (mut uploads, mut prefixes) = (Vec::new(), Vec::new());
    for ((key, id), upload) in entries {
        let Some(upload) = upload else {
            prefixes.push(key);
            continue;
        };
        uploads.push(dto::MultipartUpload {
            key: Some(encoding.apply(&key)),
            upload_id: Some(id),
            checksum_algorithm: checksum_algorithm(&upload.record),
            checksum_type: checksum_type(&upload.record),
            initiated: Some(timestamp(upload.initiated())),
            initiator: Some(initiator(&upload)),
            owner: Some(owner(upload.directory.attributes.uid)),
            storage_class: Some(dto::StorageClass::from_static(dto::StorageClass::STANDARD)),
        });
    }
    Ok(S3Response::new(dto::ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: Some(encoding.apply(&query.prefix)),
        delimiter: encoding.delimiter(&query),
        key_marker: Some(encoding.apply(&query.after)),
        upload_id_marker: Some(input.upload_id_marker.unwrap_or_default()),
        max_uploads: Some(query.max_keys as i32),
        is_truncated: Some(next.is_some()),
        next_key_marker: next.as_ref().map(|(key, _)| encoding.apply(key)),
        next_upload_id_marker: next.map(|(_, id)| id),
        uploads: Some(uploads),
        common_prefixes: Some(encoding.prefixes(&prefixes)),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}
