//! gRPC over real Unix sockets: identity, refusal, connection loss, deadlines and shutdown.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use http::{Request, Response, uri::PathAndQuery};
use tokio::sync::Notify;
use tonic::{Status, body::Body, server::NamedService};
use tonic_prost::ProstCodec;
use tower::Service;
use wire::{ClusterId, Error, Happened, Identity, NodeId, Role, ServerHandle};
use world::{
    Address, Time, World,
    testing::{DEADLINE, sleep, test_world, virtual_time},
};

#[derive(Clone, PartialEq, prost::Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

/// Replies with the caller's identity. The request `wait` blocks until released, `fail` fails,
/// and `principal` returns the holder of the caller's certificate.
#[derive(Clone, Default)]
pub(crate) struct Echo {
    pub(crate) begun: Arc<Notify>,
    pub(crate) release: Arc<Notify>,
}

impl NamedService for Echo {
    const NAME: &'static str = "test.Echo";
}

impl Service<Request<Body>> for Echo {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let echo = self.clone();
        Box::pin(async move {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::<Text, Text>::default());
            Ok(grpc.unary(Say(echo), request).await)
        })
    }
}

struct Say(Echo);

impl tonic::server::UnaryService<Text> for Say {
    type Response = Text;
    type Future = BoxFuture<'static, Result<tonic::Response<Text>, Status>>;

    fn call(&mut self, request: tonic::Request<Text>) -> Self::Future {
        let echo = self.0.clone();
        Box::pin(async move {
            let peer = wire::peer(&request).unwrap();
            let principal = wire::principal(&request).map_or("plain".into(), |p| p.to_string());
            match request.into_inner().text.as_str() {
                "principal" => return Ok(tonic::Response::new(Text { text: principal })),
                "fail" => return Err(Status::failed_precondition("not today")),
                "wait" => {
                    let released = echo.release.notified();
                    echo.begun.notify_one();
                    released.await;
                }
                _ => {}
            }
            Ok(tonic::Response::new(Text { text: format!("hello {} {}", peer.role, peer.node) }))
        })
    }
}

fn identity(cluster: u128, role: Role) -> Identity {
    Identity::new(ClusterId(cluster), NodeId(5), role)
}

struct Fixture {
    world: World,
    echo: Echo,
    serving: ServerHandle,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let world = test_world();
        let echo = Echo::default();
        let address = Address::Unix(dir.path().join("grpc"));
        let server = wire::Server::new(&world, identity(1, Role::Coordinator));
        let serving = server.service(echo.clone()).serve(&address).await.unwrap();
        Self { world, echo, serving, dir }
    }

    fn deadline(&self) -> Time {
        self.world.clock.now() + DEADLINE
    }

    fn channel(&self, cluster: u128) -> wire::Channel {
        wire::channel(&self.world, identity(cluster, Role::Mount), self.serving.address())
    }

    async fn say(
        &self,
        channel: &wire::Channel,
        text: &str,
        deadline: Time,
    ) -> Result<String, Error> {
        self.call(channel, "/test.Echo/Say", text, deadline).await
    }

    async fn call(
        &self,
        channel: &wire::Channel,
        path: &'static str,
        text: &str,
        deadline: Time,
    ) -> Result<String, Error> {
        call(&self.world, channel, path, text, deadline).await
    }
}

pub(crate) async fn call(
    world: &World,
    channel: &wire::Channel,
    path: &'static str,
    text: &str,
    deadline: Time,
) -> Result<String, Error> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let message = Text { text: text.to_owned() };
    let reply: Text = wire::unary(world, deadline, message, |request| async move {
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        grpc.unary(request, PathAndQuery::from_static(path), ProstCodec::default()).await
    })
    .await?;
    Ok(reply.text)
}

#[virtual_time]
#[test]
async fn call_outlives_handshake_timeout() {
    let fixture = Fixture::new().await;
    let release = async {
        fixture.echo.begun.notified().await;
        sleep(Duration::from_secs(12)).await;
        fixture.echo.release.notify_waiters();
    };
    let channel = fixture.channel(1);
    let (reply, ()) = tokio::join!(fixture.say(&channel, "wait", fixture.deadline()), release);
    assert_eq!(reply, Ok("hello mount 5".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_sees_caller_identity() {
    let fixture = Fixture::new().await;
    let reply = fixture.say(&fixture.channel(1), "", fixture.deadline()).await;
    assert_eq!(reply, Ok("hello mount 5".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_adjacent_releases_connect() {
    let fixture = Fixture::new().await;
    let mut me = identity(1, Role::Mount);
    me.versions = me.versions.next();
    let next = wire::channel(&fixture.world, me, fixture.serving.address());
    assert_eq!(fixture.say(&next, "", fixture.deadline()).await, Ok("hello mount 5".to_owned()));
    me.versions = me.versions.next();
    let far = wire::channel(&fixture.world, me, fixture.serving.address());
    let refused = fixture.say(&far, "", fixture.deadline()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused { .. }), "{refused}");
    for way in ["stop everything", "through 0.6.0"] {
        assert!(refused.to_string().contains(way), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_cluster_is_refused_with_reason() {
    let fixture = Fixture::new().await;
    let refused = fixture.say(&fixture.channel(2), "", fixture.deadline()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused { .. }), "{refused}");
    assert!(refused.to_string().contains("00000000000000000000000000000002"), "{refused}");
    assert_eq!(refused.happened(), Happened::No);
}

#[virtual_time]
#[test]
async fn errors_report_possible_execution() {
    let fixture = Fixture::new().await;
    let channel = fixture.channel(1);
    let failed = fixture.say(&channel, "fail", fixture.deadline()).await.unwrap_err();
    assert_eq!(failed.happened(), Happened::No);
    assert!(failed.to_string().contains("not today"), "{failed}");
    let unknown =
        fixture.call(&channel, "/test.Other/Say", "", fixture.deadline()).await.unwrap_err();
    assert!(unknown.to_string().contains("does not serve test.Other"), "{unknown}");
    let late = fixture.say(&channel, "wait", fixture.deadline()).await.unwrap_err();
    assert_eq!(late.happened(), Happened::Unknown, "{late}");
    let nowhere = Address::Unix(fixture.dir.path().join("nobody"));
    let nobody = wire::channel(&fixture.world, identity(1, Role::Mount), &nowhere);
    let unreachable = fixture.say(&nobody, "", fixture.deadline()).await.unwrap_err();
    assert!(matches!(unreachable, Error::Unreachable { .. }), "{unreachable:?}");
    assert!(unreachable.to_string().contains("nobody"), "{unreachable}");
}

#[virtual_time]
#[test]
async fn graceful_stop_completes_calls() {
    let fixture = Fixture::new().await;
    let channel = fixture.channel(1);
    let deadline = fixture.deadline();
    let waiting = fixture.say(&channel, "wait", deadline);
    let stopping = async {
        fixture.echo.begun.notified().await;
        let release = async { fixture.echo.release.notify_waiters() };
        // The stop has no deadline of its own, so only the end of the call can complete it.
        let stop = fixture.world.until(deadline, fixture.serving.stop(Time::NEVER));
        tokio::join!(stop, release).0.expect("the server stops when its calls are complete");
    };
    let (reply, ()) = tokio::join!(waiting, stopping);
    assert_eq!(reply, Ok("hello mount 5".to_owned()));
    // A call on the old connection while it closes has an unknown outcome. The next call cannot
    // connect.
    let mut gone = fixture.say(&channel, "", fixture.deadline()).await.unwrap_err();
    if gone.happened() == Happened::Unknown {
        gone = fixture.say(&channel, "", fixture.deadline()).await.unwrap_err();
    }
    assert!(matches!(gone, Error::Unreachable { .. }), "{gone:?}");
}

#[virtual_time]
#[test]
async fn stop_aborts_calls_at_its_deadline() {
    let fixture = Fixture::new().await;
    let channel = fixture.channel(1);
    let waiting = fixture.say(&channel, "wait", fixture.deadline());
    let stopping = async {
        fixture.echo.begun.notified().await;
        fixture.serving.stop(fixture.world.clock.now() + Duration::from_millis(30)).await;
    };
    let (reply, ()) = tokio::join!(waiting, stopping);
    assert_eq!(reply.unwrap_err().happened(), Happened::Unknown);
}

#[tokio::test]
async fn public_address_requires_insecure() {
    let public: Address = "192.0.2.1:7000".parse().unwrap();
    let refused = wire::check_exposure(&public, false).unwrap_err().to_string();
    assert!(refused.contains("192.0.2.1:7000") && refused.contains("insecure"), "{refused}");
    assert_eq!(wire::check_exposure(&public, true), Ok(()));
    for local in ["127.0.0.1:0", "[::1]:0", "unix:/run/x"] {
        assert_eq!(wire::check_exposure(&local.parse().unwrap(), false), Ok(()));
    }
}

#[tokio::test]
async fn address_in_use_error_has_remedy() {
    let fixture = Fixture::new().await;
    let error = wire::listen(&fixture.world, fixture.serving.address()).await.err().unwrap();
    assert!(error.to_string().contains("another process listens there"), "{error}");
}
