//! Decides what an authenticated request asks for, and refuses what the gateway would not do. Then
//! `s3s` parses a plain form of the request for [`Objects`].

mod hosts;
mod operations;
mod query;
pub(crate) mod xml;

use std::{
    io,
    mem::take,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use percent_encoding::{percent_decode, percent_decode_str};
use s3s::{
    Body, HttpResponse, S3Error, S3Request, S3Response,
    config::{S3Config, StaticConfigProvider},
    dto,
    service::{S3Service, S3ServiceBuilder},
};

pub(crate) use self::hosts::Hosts;
use self::operations::{Operation, Subject};
use crate::{
    BucketNames, Objects,
    body::Expected,
    checksum::{Algorithm, Digests},
    error::{Code, Result, reply},
    headers::{STORED, text},
    limits::MAX_XML_BYTES,
    objects::{LateFailure, Unparsed},
    record::Content,
    writer::Source as _,
};

/// `s3s` would refuse a malformed date, which HTTP says to ignore.
const DATES: [&str; 4] = [
    "if-modified-since",
    "if-unmodified-since",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];
const COPY_SOURCE: &str = "x-amz-copy-source";

/// Is in the extensions of the response to a known operation.
#[derive(Clone, Default)]
pub(crate) struct Served {
    pub(crate) operation: &'static str,
    pub(crate) bucket: String,
}

/// What a request asks for.
pub(crate) struct Plan {
    operation: &'static Operation,
    bucket: String,
    key: String,
    parameters: Vec<(String, String)>,
}

impl Plan {
    /// Moves the `x-amz-` parameters of the request to its headers.
    pub(crate) fn new(
        hosts: &Hosts,
        method: &http::Method,
        uri: &Uri,
        headers: &mut HeaderMap,
    ) -> Result<Self> {
        let path = percent_decode_str(uri.path()).decode_utf8();
        let path = path.map_err(|_| reply(Code::InvalidURI, "The path is not UTF-8."))?;
        let path = path.strip_prefix('/').unwrap_or(&path);
        let named = text(headers, "host").and_then(|host| hosts.bucket(host));
        let (bucket, key) = match &named {
            Some(bucket) => (bucket.as_str(), path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        let subject = match (bucket, key) {
            ("", "") => Subject::Service,
            (_, "") => Subject::Bucket,
            _ => Subject::Object,
        };
        let mut parameters = query::parse(uri.query().unwrap_or_default(), headers)?;
        let operation = Operation::of((method, subject), &mut parameters, headers)?;
        Ok(Self { operation, bucket: bucket.to_owned(), key: key.to_owned(), parameters })
    }
}

pub(crate) struct Dispatcher {
    objects: Objects,
    hosts: Hosts,
    /// Checks no signatures.
    parser: S3Service,
}

impl Dispatcher {
    pub(crate) fn new(objects: Objects, hosts: Hosts) -> Self {
        let parser = service_builder(&objects, &hosts).build();
        Self { objects, hosts, parser }
    }

    /// Serves a request that has an [`crate::Identity`] in its extensions.
    pub(crate) async fn call(
        &self,
        mut request: S3Request<Body>,
    ) -> s3s::S3Result<S3Response<Body>> {
        let plan = Plan::new(&self.hosts, &request.method, &request.uri, &mut request.headers);
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                body_of(&mut request).discard().await;
                return Err(error.into());
            }
        };
        let served = Served { operation: plan.operation.name, bucket: plan.bucket.clone() };
        let response = match self.run(plan, request).await {
            Ok(response) => response,
            Err(error) => S3Error::from(error).to_http_response()?,
        };
        let (head, output) = response.into_parts();
        let mut response = S3Response::with_headers(output, head.headers);
        response.status = Some(head.status);
        response.extensions.insert(served);
        Ok(response)
    }

    async fn run(&self, plan: Plan, mut request: S3Request<Body>) -> Result<HttpResponse> {
        let Plan { operation, bucket, key, mut parameters } = plan;
        if operation.name == "RenameObject" {
            self.objects.rename_object(request.map_input(|_| (bucket, key))).await?;
            return Ok(HttpResponse::new(Body::empty()));
        }
        if !operation.elements.is_empty() {
            let xml = xml::simplify(&read_xml(&mut request, operation).await?, operation.elements)?;
            request.headers.insert(header::CONTENT_LENGTH, xml.len().into());
            request.input = xml.into();
        }
        let overrides = take_overrides(&mut parameters);
        let response = self.parser.call(plain_form(request, &parameters)?).await;
        let mut response =
            response.map_err(|_| reply(Code::InternalError, "The reply cannot be written."))?;
        if response.status().is_success() {
            response.headers_mut().extend(overrides);
        }
        if let Some(failure) = response.extensions_mut().remove() {
            return Ok(response.map(|body| break_off_at(failure, body)));
        }
        // Only this reply has an ETag without quotes.
        if operation.name == "GetObjectAttributes"
            && let Some(xml) = response.body().bytes()
        {
            let xml = String::from_utf8_lossy(&xml).replace("<ETag>\"", "<ETag>");
            *response.body_mut() = xml.replace("\"</ETag>", "</ETag>").into();
        }
        // The data of an object is a stream, and so is never rewritten.
        if let Some(escaped) = response.body().bytes().and_then(|xml| xml::escape_controls(&xml)) {
            *response.body_mut() = escaped.into();
        }
        Ok(response)
    }
}

fn body_of(request: &mut S3Request<Body>) -> crate::body::Body {
    crate::body::Body::new(Some(take(&mut request.input).into()), &request.headers)
}

/// Reads the body, and checks its hashes.
async fn read_xml(request: &mut S3Request<Body>, operation: &Operation) -> Result<Vec<u8>> {
    let (mut body, mut xml) = (body_of(request), Vec::new());
    while let Some(chunk) = body.next_chunk().await? {
        xml.extend_from_slice(&chunk);
        if xml.len() > MAX_XML_BYTES {
            body.discard().await;
            return Err(reply(
                Code::MaxMessageLengthExceeded,
                "The XML of a request has at most 4 MiB.",
            ));
        }
    }
    let mut headers = request.headers.clone();
    if operation.name == "CompleteMultipartUpload" {
        // Its checksum is that of the object.
        for algorithm in Algorithm::ALL {
            headers.remove(algorithm.header());
        }
    }
    let mut digests = Digests::with_md5(Algorithm::of_request(&headers)?);
    digests.update(&xml);
    Expected::new(&headers, request.trailing_headers.clone())?
        .verify(&Content::from_digests(digests))?;
    Ok(xml)
}

/// A service of `s3s` that leaves the limits on bodies, and the choice of the operation, to the gateway.
pub(crate) fn service_builder(objects: &Objects, hosts: &Hosts) -> S3ServiceBuilder {
    let mut config = S3Config::default();
    config.xml_max_body_size = usize::MAX;
    config.put_object_max_size = None;
    config.custom_route_max_body_size = None;
    config.operation_id_routing = false;
    let mut builder = S3ServiceBuilder::new(objects.clone());
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.set_host(hosts.clone());
    builder.set_validation(BucketNames);
    builder
}

/// The request without its signature, and without the headers that `s3s` would wrongly refuse.
fn plain_form(request: S3Request<Body>, parameters: &[(String, String)]) -> Result<Request<Body>> {
    let S3Request { input, method, uri, mut headers, mut extensions, trailing_headers, .. } =
        request;
    headers.remove(header::AUTHORIZATION);
    let mut unparsed = HeaderMap::new();
    for name in STORED.into_iter().chain(DATES) {
        for value in headers.get_all(name) {
            unparsed.append(name, value.clone());
        }
        headers.remove(name);
    }
    extensions.insert(Unparsed { headers: unparsed, trailers: trailing_headers });
    if let Some(source) = headers.get_mut(COPY_SOURCE) {
        // `s3s` takes only the bucket names that Amazon allows.
        extensions.insert(copy_source(source)?);
        *source = HeaderValue::from_static("bucket/key");
    }
    let uri = format!("{}?{}", uri.path(), query::encode(parameters)).parse();
    let uri = uri.map_err(|_| reply(Code::InvalidURI, "The query is too long."))?;
    let mut plain = Request::new(input);
    (*plain.method_mut(), *plain.uri_mut()) = (method, uri);
    (*plain.headers_mut(), *plain.extensions_mut()) = (headers, extensions);
    Ok(plain)
}

/// Reads `BUCKET/KEY` or `BUCKET/KEY?versionId=ID`. As at Amazon, a plus sign stands for a space.
pub(crate) fn copy_source(header: &HeaderValue) -> Result<dto::CopySource> {
    let invalid = || reply(Code::InvalidArgument, "The source of a copy must be BUCKET/KEY.");
    let decode = |text: &str| {
        percent_decode(text.as_bytes()).decode_utf8().map(Box::<str>::from).map_err(|_| invalid())
    };
    let text = str::from_utf8(header.as_bytes()).map_err(|_| invalid())?;
    let (path, version) =
        text.split_once("?versionId=").map_or((text, None), |(it, id)| (it, Some(id)));
    let path = decode(&path.replace('+', " "))?;
    let (bucket, key) =
        path.strip_prefix('/').unwrap_or(&path).split_once('/').ok_or_else(invalid)?;
    let version_id = version.map(decode).transpose()?;
    Ok(dto::CopySource::Bucket { bucket: bucket.into(), key: key.into(), version_id })
}

/// Removes parameters such as `response-content-type`, and returns the headers that they set. `s3s`
/// would set them only for a GET, and only in ASCII. It still refuses a value that no header can have.
fn take_overrides(parameters: &mut Vec<(String, String)>) -> HeaderMap {
    let mut overrides = HeaderMap::new();
    parameters.retain(|(parameter, value)| {
        let name =
            STORED.into_iter().find(|name| parameter.strip_prefix("response-") == Some(name));
        let Some((name, value)) = name.zip(HeaderValue::from_bytes(value.as_bytes()).ok()) else {
            return true;
        };
        overrides.insert(name, value);
        false
    });
    overrides
}

/// Breaks the connection instead of sending an error after the status 200. The client then repeats
/// the request, and learns the cause with a true status.
fn break_off_at(LateFailure(has_failed): LateFailure, body: Body) -> Body {
    let frames = body.map(move |chunk| match has_failed.load(Ordering::SeqCst) {
        true => Err(io::Error::other("the upload has failed")),
        false => chunk.map(Frame::<Bytes>::data).map_err(io::Error::other),
    });
    Body::http_body_unsync(StreamBody::new(frames))
}
