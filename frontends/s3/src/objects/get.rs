//! GET and HEAD of an object, and the requests for its attributes.

use std::ops::Range;

use http::{HeaderMap, HeaderValue};
use s3s::{S3Error, S3Request, S3Response, dto};

use super::{Context, Objects, check_version, list::page_size};
use crate::{
    checksum::{Checksum, with_checksum},
    conditions::{Conditions, has_etag},
    error::{Code, Error, Result, no_such_key, reply, retry},
    headers::text,
    key::Key,
    object::Object,
    reader::Reader,
    upload::part_number,
};

/// A file that a mount has changed within this many seconds may still grow.
const GROWING_SECONDS: i64 = 60;
/// The most bytes of such a file that are read before the reply starts.
const MAX_ADVANCE_BYTES: u64 = 1 << 30;

/// A key that cannot be a path has no object.
fn existing_key(key: &str) -> Result<Key> {
    Key::parse(key).map_err(|_| no_such_key())
}

/// What a GET or a HEAD asks for.
struct Selector<'a> {
    bucket: &'a str,
    key: Key,
    headers: &'a HeaderMap,
    range: Option<dto::Range>,
    part: Option<i32>,
}

/// The answer, without the data.
struct Selection {
    object: Object,
    bytes: Range<u64>,
    /// Set if only a part of the object was asked for.
    content_range: Option<String>,
    headers: HeaderMap,
}

fn insert(headers: &mut HeaderMap, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

impl Selector<'_> {
    async fn select(&self, context: &Context) -> Result<Selection> {
        let object = context.bucket(self.bucket).await?.readable_object(&self.key).await?;
        let mut headers = object.headers.to_reply();
        insert(&mut headers, "etag", &format!("\"{}\"", object.content.etag));
        if !Conditions::of_target(self.headers).is_modified(&object)? {
            let mut error = S3Error::new(Code::NotModified);
            error.set_headers(headers);
            return Err(Error::Reply(error));
        }
        let size = object.size();
        let partial = self.partial(&object)?;
        let content_range =
            partial.as_ref().map(|it| format!("bytes {}-{}/{size}", it.start, it.end - 1));
        let wants_checksum = text(self.headers, "x-amz-checksum-mode") == Some("ENABLED");
        if let Some(checksum) = &object.content.checksum
            && wants_checksum
            && partial.is_none()
        {
            checksum.add_to(&mut headers);
        }
        if self.part.is_some() && !object.content.parts.is_empty() {
            headers.insert("x-amz-mp-parts-count", object.content.part_count().into());
        }
        let bytes = partial.unwrap_or(0..size);
        headers.insert("content-length", (bytes.end - bytes.start).into());
        insert(&mut headers, "accept-ranges", "bytes");
        Ok(Selection { object, bytes, content_range, headers })
    }

    /// The bytes of the requested range or part, which are never empty. `None` for the whole object.
    fn partial(&self, object: &Object) -> Result<Option<Range<u64>>> {
        let (content, size) = (&object.content, object.size());
        // A client that resumes the download of another version needs all of this one.
        let is_current =
            text(self.headers, "if-range").is_none_or(|etag| has_etag(etag, &content.etag));
        match (self.range, self.part.map(part_number).transpose()?) {
            (Some(_), Some(_)) => {
                Err(reply(Code::InvalidRequest, "Give either a range or a part number."))
            }
            (Some(range), None) if is_current => {
                let bytes = range.check(size).ok().filter(|bytes| !bytes.is_empty());
                let message = || format!("The range is outside of the object's {size} bytes.");
                bytes.map(Some).ok_or_else(|| reply(Code::InvalidRange, message()))
            }
            (_, None) => Ok(None),
            (None, Some(1)) if content.parts.is_empty() || size == 0 => Ok(None),
            (None, Some(number)) => {
                let bytes = content.part_range(number - 1);
                let bytes = bytes.filter(|bytes| !bytes.is_empty() && bytes.end <= size);
                bytes.map(Some).ok_or_else(|| reply(Code::InvalidPart, "There is no such part."))
            }
        }
    }
}

pub(super) async fn get_object(
    objects: &Objects,
    request: S3Request<dto::GetObjectInput>,
) -> Result<S3Response<dto::GetObjectOutput>> {
    let context = &objects.reader(&request)?;
    let input = &request.input;
    check_version(input.version_id.as_deref())?;
    let selector = &Selector {
        bucket: &input.bucket,
        key: existing_key(&input.key)?,
        headers: &request.headers,
        range: input.range,
        part: input.part_number,
    };
    let (selection, body) = retry(|| async move {
        let selection = selector.select(context).await?;
        let Selection { object, bytes, .. } = &selection;
        let mut reader = Reader::new(object, bytes.clone());
        let age =
            context.world.clock.wall().seconds.saturating_sub(object.node.attributes.ctime.seconds);
        if object.content.is_derived
            && age <= GROWING_SECONDS
            && bytes.end - bytes.start <= MAX_ADVANCE_BYTES
        {
            reader.read_in_advance().await?;
        }
        let body = reader.into_body().await?;
        Ok((selection, body))
    })
    .await?;
    let Selection { object, content_range, headers, .. } = selection;
    let output = dto::GetObjectOutput {
        body: Some(body),
        content_range,
        last_modified: Some(object.last_modified()),
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn head_object(
    objects: &Objects,
    request: S3Request<dto::HeadObjectInput>,
) -> Result<S3Response<dto::HeadObjectOutput>> {
    let context = objects.reader(&request)?;
    let input = &request.input;
    check_version(input.version_id.as_deref())?;
    let selector = Selector {
        bucket: &input.bucket,
        key: existing_key(&input.key)?,
        headers: &request.headers,
        range: input.range,
        part: input.part_number,
    };
    let Selection { mut object, content_range, mut headers, .. } =
        retry(|| selector.select(&context)).await?;
    if object.content.is_derived && object.size() < objects.options.hash_limit {
        match objects.hashes.md5(&object).await {
            Ok(md5) => object.headers.add_md5(md5),
            // A later request sees the next version.
            Err(Error::Raced) => {}
            Err(error) => return Err(error),
        }
        headers.extend(object.headers.to_reply());
    }
    let last_modified = Some(object.last_modified());
    let output = dto::HeadObjectOutput { content_range, last_modified, ..Default::default() };
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn get_object_attributes(
    objects: &Objects,
    request: S3Request<dto::GetObjectAttributesInput>,
) -> Result<S3Response<dto::GetObjectAttributesOutput>> {
    let input = &request.input;
    let bucket = objects.reader(&request)?.bucket(&input.bucket).await?;
    check_version(input.version_id.as_deref())?;
    let key = existing_key(&input.key)?;
    let object = retry(|| bucket.readable_object(&key)).await?;
    Conditions::of_target(&request.headers).check(Some(&object))?;
    let last_modified = Some(object.last_modified());
    let mut output = dto::GetObjectAttributesOutput { last_modified, ..Default::default() };
    for name in input.object_attributes.iter().flat_map(|list| list.as_str().split(',')) {
        match name.trim() {
            "ETag" => output.e_tag = Some(dto::ETag::Strong(object.content.etag.clone())),
            "Checksum" => output.checksum = object.content.checksum.clone().map(describe_checksum),
            "ObjectParts" => output.object_parts = describe_parts(&object, input)?,
            "ObjectSize" => output.object_size = Some(object.size().cast_signed()),
            "StorageClass" => {
                output.storage_class =
                    Some(dto::StorageClass::from_static(dto::StorageClass::STANDARD));
            }
            _ => {
                let message =
                    "The attributes are ETag, Checksum, ObjectParts, ObjectSize and StorageClass.";
                return Err(reply(Code::InvalidArgument, message));
            }
        }
    }
    Ok(S3Response::new(output))
}

fn describe_checksum(checksum: Checksum) -> dto::Checksum {
    let checksum_type = Some(dto::ChecksumType::from_static(checksum.kind()));
    with_checksum!(dto::Checksum { checksum_type, ..Default::default() }, Some(checksum))
}

fn describe_parts(
    object: &Object,
    input: &dto::GetObjectAttributesInput,
) -> Result<Option<dto::GetObjectAttributesParts>> {
    let (max, after) = (page_size(input.max_parts)?, input.part_number_marker.unwrap_or(0).max(0));
    let count = i32::try_from(object.content.part_count()).unwrap_or(i32::MAX);
    let describe = |index: i32| {
        let bytes = object.content.part_range(index.unsigned_abs())?;
        let size = Some((bytes.end - bytes.start).cast_signed());
        Some(dto::ObjectPart { part_number: Some(index + 1), size, ..Default::default() })
    };
    let parts: Vec<_> = (after..count).take(max).filter_map(describe).collect();
    let last = parts.last().and_then(|part| part.part_number);
    Ok((count > 0).then(|| dto::GetObjectAttributesParts {
        total_parts_count: Some(count),
        part_number_marker: Some(after),
        next_part_number_marker: last,
        max_parts: Some(max as i32),
        is_truncated: Some(last.is_some_and(|last| last < count)),
        parts: Some(parts),
    }))
}

/// No object has tags. The AWS CLI asks for them before it copies a large object.
pub(super) async fn get_object_tagging(
    objects: &Objects,
    request: S3Request<dto::GetObjectTaggingInput>,
) -> Result<S3Response<dto::GetObjectTaggingOutput>> {
    let input = &request.input;
    let bucket = objects.reader(&request)?.bucket(&input.bucket).await?;
    check_version(input.version_id.as_deref())?;
    let key = existing_key(&input.key)?;
    retry(|| bucket.readable_object(&key)).await?;
    Ok(S3Response::new(dto::GetObjectTaggingOutput { tag_set: Vec::new(), version_id: None }))
}
