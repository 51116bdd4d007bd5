//! Copies of an object to another key, or into a part. Both read and write the data.

use std::ops::Range;

use http::HeaderMap;
use s3s::{S3Request, S3Response, dto};

use super::{Context, Objects, check_version};
use crate::{
    audience::Audience,
    body::too_large,
    bucket::Charge,
    checksum::{Algorithm, Digests, with_checksum},
    conditions::Conditions,
    error::{Code, Result, reply, retry},
    headers::StoredHeaders,
    key::Key,
    limits::MAX_PUT_BYTES,
    object::{Object, timestamp},
    reader::Reader,
    record::Content,
    upload::{Upload, part_number},
};

/// Opens the source of a copy, and checks the conditions on it.
async fn open_source(
    context: &Context,
    source: &dto::CopySource,
    headers: &HeaderMap,
) -> Result<Object> {
    let dto::CopySource::Bucket { bucket, key, version_id } = source else {
        return Err(reply(Code::NotImplemented, "The source must be a bucket and a key."));
    };
    check_version(version_id.as_deref())?;
    let (bucket, key) = (context.bucket(bucket).await?, Key::parse(key)?);
    let object = retry(|| bucket.readable_object(&key)).await?;
    Conditions::of_source(headers).check(Some(&object))?;
    Ok(object)
}

fn read(source: &Object, bytes: Range<u64>) -> Result<Reader> {
    if bytes.end - bytes.start > MAX_PUT_BYTES {
        return Err(too_large());
    }
    Ok(Reader::new(source, bytes))
}

pub(super) async fn copy_object(
    objects: &Objects,
    request: S3Request<dto::CopyObjectInput>,
) -> Result<S3Response<dto::CopyObjectOutput>> {
    let context = objects.writer(&request)?;
    let input = &request.input;
    let bucket = context.bucket(&input.bucket).await?;
    let key = Key::parse(&input.key)?;
    let source = open_source(&context, &input.copy_source, &request.headers).await?;
    let is_own_source = matches!(&input.copy_source, dto::CopySource::Bucket { bucket, key, .. }
        if **bucket == *input.bucket && **key == *input.key);
    let headers = match input.metadata_directive.as_ref().map(dto::MetadataDirective::as_str) {
        Some(dto::MetadataDirective::REPLACE) => StoredHeaders::from_request(&request.headers)?,
        Some(dto::MetadataDirective::COPY) | None if !is_own_source => source.headers.clone(),
        _ => {
            let message = "The metadata directive must be REPLACE, or COPY for another key.";
            return Err(reply(Code::InvalidRequest, message));
        }
    };
    let conditions = Conditions::of_target(&request.headers);
    let (content, mtime) = if key.file_name().is_none() && source.size() == 0 {
        bucket.store_directory(&key, &conditions, &headers).await?;
        (Content::empty(), bucket.world.clock.wall())
    } else {
        let inherited = source.content.checksum.as_ref().map(|checksum| checksum.algorithm);
        let mut digests = Digests::with_md5(Algorithm::of_request(&request.headers)?.or(inherited));
        let mut reader = read(&source, 0..source.size())?;
        let mut file = bucket.new_file(&key, &conditions, Charge::AsItGrows).await?;
        file.append(&mut reader, &mut digests).await?;
        let file = file.finish(headers, Content::from_digests(digests)).await?;
        let audience = Audience::of_request(&request.headers);
        bucket.store(&key, &conditions, &file, audience, Charge::AsItGrows).await?;
        (file.content, file.mtime)
    };
    let result = dto::CopyObjectResult {
        e_tag: Some(dto::ETag::Strong(content.etag)),
        last_modified: Some(timestamp(mtime)),
        ..Default::default()
    };
    let copy_object_result = Some(with_checksum!(result, content.checksum));
    Ok(S3Response::new(dto::CopyObjectOutput { copy_object_result, ..Default::default() }))
}

pub(super) async fn upload_part_copy(
    objects: &Objects,
    request: S3Request<dto::UploadPartCopyInput>,
) -> Result<S3Response<dto::UploadPartCopyOutput>> {
    let context = objects.writer(&request)?;
    let input = &request.input;
    let bucket = context.bucket(&input.bucket).await?;
    let number = part_number(input.part_number)?;
    let upload = Upload::open(&bucket, &Key::parse(&input.key)?, &input.upload_id).await?;
    let source = open_source(&context, &input.copy_source, &request.headers).await?;
    let bytes = source_range(input.copy_source_range.as_deref(), source.size())?;
    let mut reader = read(&source, bytes)?;
    let mut digests = Digests::with_md5(upload.record.algorithm);
    let mut file = upload.new_part(&bucket).await?;
    file.append(&mut reader, &mut digests).await?;
    let file = file.finish(StoredHeaders::default(), Content::from_digests(digests)).await?;
    upload.store_part(&bucket, number, &file.node).await?;
    let result = dto::CopyPartResult {
        e_tag: Some(dto::ETag::Strong(file.content.etag)),
        last_modified: Some(timestamp(file.mtime)),
        ..Default::default()
    };
    let copy_part_result = Some(with_checksum!(result, file.content.checksum));
    Ok(S3Response::new(dto::UploadPartCopyOutput { copy_part_result, ..Default::default() }))
}

fn source_range(header: Option<&str>, size: u64) -> Result<Range<u64>> {
    match header.map(dto::Range::parse) {
        None => Ok(0..size),
        Some(Ok(dto::Range::Int { first, last: Some(last) })) if last < size => Ok(first..last + 1),
        Some(Ok(dto::Range::Int { last: Some(_), .. })) => {
            Err(reply(Code::InvalidRange, format!("The source has only {size} bytes.")))
        }
        Some(_) => Err(reply(Code::InvalidArgument, "The range must be bytes=FIRST-LAST.")),
    }
}
