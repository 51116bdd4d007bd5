//! Tests of the operations: HTTP requests to gateways on a volume in memory, beside a mount.

mod access;
mod failures;
mod listing;
mod multipart;
mod recreation;
mod rename;
mod requests;
mod single;

use std::sync::Arc;

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Caller, Fs, InodeNo, Recovery, SetAttributes, mkfs, permissions::User};
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use lockservice::{Clerk, Locks as _, testing::LocalLocks};
use s3s::{Body, HttpResponse, S3Request, dto::StreamingBlob};
use tokio::sync::mpsc;
use world::{World, testing::test_world};

use super::{Objects, Options};
use crate::{
    Identity,
    requests::{Dispatcher, Hosts},
};

const ALICE: u32 = 1000;
const BOB: u32 = 1001;
const MIB: usize = 1 << 20;

/// A volume with the bucket `/data`, which belongs to Alice.
struct Volume {
    world: World,
    disk: MemoryDisk,
    locks: LocalLocks,
    mount: Arc<Fs>,
    mount_clerk: Arc<Clerk>,
}

async fn start(world: &World, disk: &MemoryDisk, locks: &LocalLocks) -> (Arc<Fs>, Arc<Clerk>) {
    let clerk = locks.open("test").await.unwrap();
    let disk: Arc<dyn VirtualDisk> = disk.open(Fence(clerk.session().0));
    let config = fs::Config::default();
    let fs = Fs::new(world.clone(), Arc::clone(&disk), Arc::clone(&clerk) as _, config);
    clerk.attach(Arc::clone(&fs) as _, Some(Recovery::new(world.clone(), disk)));
    fs.start().await.unwrap();
    (fs, clerk)
}

fn user(uid: u32) -> User {
    User { uid, gid: uid, groups: Vec::new(), umask: 0o022 }
}

/// Bytes that differ at each offset of a chunk.
fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

impl Volume {
    async fn new() -> (Self, Gateway) {
        Self::on(MemoryDisk::new()).await
    }

    async fn on(disk: MemoryDisk) -> (Self, Gateway) {
        let world = test_world();
        let format: Arc<dyn VirtualDisk> = disk.open(Fence(u64::MAX));
        mkfs::format(&world, &format, mkfs::Root { uid: 0, gid: 0, mode: 0o1777 }).await.unwrap();
        let locks = LocalLocks::new(world.clone());
        let (mount, mount_clerk) = start(&world, &disk, &locks).await;
        let volume = Self { world, disk, locks, mount, mount_clerk };
        let gateway = volume.gateway().await;
        gateway.send("PUT /data", &[], "").await.ok();
        (volume, gateway)
    }

    /// A gateway with its own session, and Alice's key.
    async fn gateway(&self) -> Gateway {
        let (fs, clerk) = start(&self.world, &self.disk, &self.locks).await;
        let objects = Objects::new(self.world.clone(), fs, Options::default());
        let service = Arc::new(Dispatcher::new(objects.clone(), Hosts::new(&[])));
        let identity = Some(Identity::new(user(ALICE), Vec::new(), false));
        Gateway { service, objects, clerk, identity }
    }

    async fn ino(&self, path: &str) -> InodeNo {
        fs::path::resolve(&self.mount, path).await.unwrap()
    }

    async fn mkdir(&self, path: &str) -> InodeNo {
        fs::path::make_directories(&self.mount, path, user(ALICE).caller()).await.unwrap()
    }

    /// Creates a file as Alice, without a sync.
    async fn write(&self, path: &str, data: &[u8]) -> InodeNo {
        let (parent, name) = path.rsplit_once('/').unwrap();
        let parent = self.mkdir(parent).await;
        let caller: Caller = user(ALICE).caller();
        let file = self.mount.create(parent, name.as_bytes(), 0o666, caller).await.unwrap();
        let ino = file.attributes.ino;
        self.mount.write(ino, 0, Bytes::copy_from_slice(data)).await.unwrap();
        self.mount.release(ino);
        ino
    }

    async fn read(&self, path: &str) -> Vec<u8> {
        fs::path::read_file(&self.mount, path).await.unwrap()
    }

    async fn chmod(&self, path: &str, mode: u32) {
        let change = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        self.mount.setattr(self.ino(path).await, change).await.unwrap();
    }

    /// The entries of a directory, as the mount sees them.
    async fn names(&self, path: &str) -> Vec<String> {
        let entries = fs::path::list(&self.mount, path).await.unwrap();
        let mut names: Vec<String> =
            entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into()).collect();
        names.sort();
        names
    }

    async fn set_quota(&self, path: &str, bytes: usize) {
        let limits = fs::quota::Limits { bytes: Some(bytes as u64), inodes: None };
        self.mount.set_quota(self.mkdir(path).await, limits, |_| ()).await.unwrap();
    }
}

#[derive(Clone)]
struct Gateway {
    service: Arc<Dispatcher>,
    objects: Objects,
    clerk: Arc<Clerk>,
    identity: Option<Identity>,
}

impl Gateway {
    fn with_key(&self, user: User, buckets: &[&str], read_only: bool) -> Self {
        let buckets = buckets.iter().map(ToString::to_string).collect();
        Self { identity: Some(Identity::new(user, buckets, read_only)), ..self.clone() }
    }

    /// `line` is a method and a path.
    async fn call(&self, line: &str, headers: &[(&str, &str)], body: Body) -> HttpResponse {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = http::Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let mut request = request.body(body).unwrap();
        if let Some(identity) = &self.identity {
            request.extensions_mut().insert(identity.clone());
        }
        let (http::request::Parts { method, uri, headers, extensions, .. }, input) =
            request.into_parts();
        let (credentials, region, service, trailing_headers) = Default::default();
        let request = S3Request {
            input,
            method,
            uri,
            headers,
            extensions,
            credentials,
            region,
            service,
            trailing_headers,
        };
        match self.service.call(request).await {
            Ok(reply) => {
                let mut response = HttpResponse::new(reply.output);
                (*response.status_mut(), *response.headers_mut()) =
                    (reply.status.unwrap(), reply.headers);
                response
            }
            Err(error) => error.to_http_response().unwrap(),
        }
    }

    async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Vec<u8>>) -> Reply {
        Reply::of(self.call(line, headers, Body::from(body.into())).await).await
    }

    async fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), &[], "").await
    }

    async fn put(&self, path: &str, body: impl Into<Vec<u8>>) -> Reply {
        self.send(&format!("PUT {path}"), &[], body).await
    }

    async fn delete(&self, path: &str) -> Reply {
        self.send(&format!("DELETE {path}"), &[], "").await
    }

    async fn keys(&self) -> Vec<String> {
        self.get("/data?list-type=2").await.ok().all("Key")
    }

    /// A PUT that runs `meanwhile` after the gateway has begun to read the body.
    async fn put_during(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        meanwhile: impl Future<Output = ()>,
    ) -> Reply {
        let (sender, mut receiver) = mpsc::channel::<std::io::Result<Bytes>>(1);
        let body = StreamingBlob::wrap(stream::poll_fn(move |cx| receiver.poll_recv(cx)));
        let client = async move {
            for _ in 0..3 {
                sender.send(Ok(pattern(MIB).into())).await.unwrap();
            }
            meanwhile.await;
        };
        let line = format!("PUT {path}");
        let (response, ()) = tokio::join!(self.call(&line, headers, body.into()), client);
        Reply::of(response).await
    }
}

#[derive(Debug)]
struct Reply {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
    /// The body has ended without an error.
    is_whole: bool,
}

impl Reply {
    async fn of(response: HttpResponse) -> Self {
        let (head, mut chunks) = response.into_parts();
        let (mut body, mut is_whole) = (Vec::new(), true);
        while let Some(chunk) = chunks.next().await {
            is_whole &= chunk.map(|chunk| body.extend_from_slice(&chunk)).is_ok();
        }
        Self { status: head.status.as_u16(), headers: head.headers, body, is_whole }
    }

    #[track_caller]
    fn ok(self) -> Self {
        assert!(self.status < 300 && self.is_whole, "{} {}", self.status, self.text());
        self
    }

    #[track_caller]
    fn fails(&self, status: u16, code: &str) {
        assert_eq!((self.status, self.all("Code")), (status, vec![code.to_owned()]));
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into()
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The contents of all XML elements with this name.
    fn all(&self, name: &str) -> Vec<String> {
        let (text, open, close) = (self.text(), format!("<{name}>"), format!("</{name}>"));
        let content = |rest: &str| rest.split(&close).next().unwrap().replace("&quot;", "\"");
        text.split(&open).skip(1).map(content).collect()
    }
}
