//! The gRPC client side: channels that connect through the `World` and send the caller's identity,
//! and unary calls with a deadline.

use std::{fmt, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use tokio::sync::{Mutex, oneshot};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::Endpoint,
};
use world::{Address, Stream, Time, World};

use crate::{
    connector::Connector,
    error::{ConnectError, Error, Happened},
    identity::{Identity, Role},
    routes::PEER_HEADER,
    timing::{GRPC_CLIENT_PING_TIMEOUT, GRPC_PING_INTERVAL, HANDSHAKE_RESULT_LIFETIME},
    tls,
};

/// The maximum gRPC message size in either direction. Set it on every generated client and server
/// with [`limits!`](crate::limits).
pub const MESSAGE_LIMIT: usize = 64 << 20;

/// Sets [`MESSAGE_LIMIT`] on a generated client or server:
/// `let client = wire::limits!(LocksClient::new(channel));`
#[macro_export]
macro_rules! limits {
    ($stub:expr) => {
        $stub
            .max_decoding_message_size($crate::MESSAGE_LIMIT)
            .max_encoding_message_size($crate::MESSAGE_LIMIT)
    };
}

/// The channel type for generated clients. Cheap to clone; clones share the connection.
pub type Channel = InterceptedService<tonic::transport::Channel, IdentityInterceptor>;

/// Adds the caller's identity header to every request.
#[derive(Clone)]
pub struct IdentityInterceptor(MetadataValue<Ascii>);

impl fmt::Debug for IdentityInterceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IdentityInterceptor({:?})", self.0)
    }
}

impl Interceptor for IdentityInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(PEER_HEADER, self.0.clone());
        Ok(request)
    }
}

/// Creates a channel to the coordinator at `address`. It connects at the first call and reconnects
/// as needed. Keepalive pings detect a frozen peer within twenty seconds.
#[must_use]
pub fn channel(world: &World, me: Identity, address: &Address) -> Channel {
    channel_to(world, me, address, Role::Coordinator)
}

/// Like [`channel()`], for a server of any role. With TLS, the server's certificate must have
/// `role`.
#[must_use]
pub fn channel_to(world: &World, me: Identity, address: &Address, role: Role) -> Channel {
    let (world, target) = (world.clone(), address.clone());
    // A caller tries another server at once if this one is absent.
    let connector = Connector::new(&world, (target.clone(), me.cluster, role), Duration::ZERO);
    let (connector, mut is_reconnection) = (Arc::new(Mutex::new(connector)), false);
    let connector = tower::service_fn(move |_: http::Uri| {
        // A path that loses only large packets admits each new connection.
        if std::mem::replace(&mut is_reconnection, true) {
            tls::suspect_path(&world, &target);
        }
        let (world, connector) = (world.clone(), Arc::clone(&connector));
        async move { connect(&world, &connector).await.map(TokioIo::new).map_err(ConnectError) }
    });
    // The URI only supplies the `:authority` header; the connector has the real address.
    let channel = Endpoint::from_static("http://plumeria")
        .http2_keep_alive_interval(GRPC_PING_INTERVAL)
        .keep_alive_timeout(GRPC_CLIENT_PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .max_frame_size(1 << 20)
        .connect_with_connector_lazy(connector);
    let header = MetadataValue::try_from(me.to_header()).expect("digits, letters and slashes only");
    InterceptedService::new(channel, IdentityInterceptor(header))
}

/// Connects in a task, because tonic polls this only while a call is waiting.
async fn connect(
    world: &World,
    connector: &Arc<Mutex<Connector>>,
) -> Result<Box<dyn Stream>, Error> {
    loop {
        let result = Arc::new(parking_lot::Mutex::new(None));
        let (mut sender, is_done) = oneshot::channel();
        let (clock, connector, slot) =
            (Arc::clone(&world.clock), Arc::clone(connector), Arc::downgrade(&result));
        world.spawn("grpc handshake", async move {
            let attempt = async {
                connector.lock().await.connect(|(stream, _)| std::future::ready(Ok(stream))).await
            };
            let connected = tokio::select! {
                biased;
                () = sender.closed() => return,
                connected = attempt => connected,
            };
            slot.upgrade().inspect(|slot| *slot.lock() = Some(connected));
            let _ = sender.send(());
            clock.sleep(HANDSHAKE_RESULT_LIFETIME).await;
            slot.upgrade().inspect(|slot| *slot.lock() = None);
        });
        is_done.await.map_err(|_| Error::Deadline { happened: Happened::No })?;
        if let Some(connected) = result.lock().take() {
            return connected;
        }
    }
}

/// Makes the call `make(request)` and waits for its reply until `deadline`. The server receives the
/// deadline too.
///
/// ```ignore
/// let reply = wire::unary(&world, deadline, message, |request| client.grant(request)).await?;
/// ```
///
/// # Errors
/// [`Error::happened`] says whether the server may have executed the call.
pub async fn unary<M, R, F>(
    world: &World,
    deadline: Time,
    message: M,
    make: impl FnOnce(Request<M>) -> F,
) -> Result<R, Error>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let mut request = Request::new(message);
    let remaining = deadline.since(world.clock.now()).min(Duration::from_secs(24 * 3600));
    request.set_timeout(remaining);
    Ok(world.until(deadline, make(request)).await??.into_inner())
}
