//! The requests that carry data: PUT of an object, and of a part.

use http::HeaderMap;
use s3s::{S3Request, S3Response, dto};

use super::Objects;
use crate::{
    audience::Audience,
    body::{Body, Expected},
    bucket::Charge,
    checksum::{Algorithm, Digests},
    conditions::Conditions,
    error::{Code, Result, reply},
    headers::StoredHeaders,
    key::Key,
    record::Content,
    upload::{Upload, part_number},
};

pub(super) async fn put_object(
    objects: &Objects,
    mut request: S3Request<dto::PutObjectInput>,
) -> Result<S3Response<dto::PutObjectOutput>> {
    let mut body = Body::new(request.input.body.take(), &request.headers);
    let stored = store_object(objects, &request, &mut body).await;
    body.discard().await;
    let (e_tag, headers) = describe(stored?);
    Ok(S3Response::with_headers(dto::PutObjectOutput { e_tag, ..Default::default() }, headers))
}

pub(super) async fn upload_part(
    objects: &Objects,
    mut request: S3Request<dto::UploadPartInput>,
) -> Result<S3Response<dto::UploadPartOutput>> {
    let mut body = Body::new(request.input.body.take(), &request.headers);
    let stored = store_part(objects, &request, &mut body).await;
    body.discard().await;
    let (e_tag, headers) = describe(stored?);
    Ok(S3Response::with_headers(dto::UploadPartOutput { e_tag, ..Default::default() }, headers))
}

fn describe(content: Content) -> (Option<dto::ETag>, HeaderMap) {
    let mut headers = HeaderMap::new();
    if let Some(checksum) = &content.checksum {
        checksum.add_to(&mut headers);
    }
    (Some(dto::ETag::Strong(content.etag)), headers)
}

async fn store_object(
    objects: &Objects,
    request: &S3Request<dto::PutObjectInput>,
    body: &mut Body,
) -> Result<Content> {
    let bucket = objects.writer(request)?.bucket(&request.input.bucket).await?;
    let key = Key::parse(&request.input.key)?;
    body.check_length()?;
    let headers = StoredHeaders::from_request(&request.headers)?;
    let conditions = Conditions::of_target(&request.headers);
    let expected = Expected::new(&request.headers, request.trailing_headers.clone())?;
    let mut digests = Digests::with_md5(Algorithm::of_request(&request.headers)?);
    if key.file_name().is_none() && !body.has_more().await? {
        let content = Content::from_digests(digests);
        expected.verify(&content)?;
        bucket.store_directory(&key, &conditions, &headers).await?;
        return Ok(content);
    }
    let mut file = bucket.new_file(&key, &conditions, Charge::AsItGrows).await?;
    file.append(body, &mut digests).await?;
    let content = Content::from_digests(digests);
    expected.verify(&content)?;
    let file = file.finish(headers, content).await?;
    let audience = Audience::of_request(&request.headers);
    bucket.store(&key, &conditions, &file, audience, Charge::AsItGrows).await?;
    Ok(file.content)
}

async fn store_part(
    objects: &Objects,
    request: &S3Request<dto::UploadPartInput>,
    body: &mut Body,
) -> Result<Content> {
    let input = &request.input;
    let bucket = objects.writer(request)?.bucket(&input.bucket).await?;
    let number = part_number(input.part_number)?;
    body.check_length()?;
    let expected = Expected::new(&request.headers, request.trailing_headers.clone())?;
    let upload = Upload::open(&bucket, &Key::parse(&input.key)?, &input.upload_id).await?;
    let algorithm = match (upload.record.algorithm, Algorithm::of_request(&request.headers)?) {
        (Some(chosen), Some(sent)) if chosen != sent && upload.record.is_composite => {
            let message = format!("The parts of this upload need {} checksums.", chosen.name());
            return Err(reply(Code::InvalidRequest, message));
        }
        (chosen, sent) => sent.or(chosen),
    };
    let mut digests = Digests::with_md5(algorithm);
    let mut file = upload.new_part(&bucket).await?;
    file.append(body, &mut digests).await?;
    let content = Content::from_digests(digests);
    expected.verify(&content)?;
    let file = file.finish(StoredHeaders::default(), content).await?;
    upload.store_part(&bucket, number, &file.node).await?;
    Ok(file.content)
}
