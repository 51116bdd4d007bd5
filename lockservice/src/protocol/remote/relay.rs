//! Both ends of a relay stream over gRPC.

use std::sync::Arc;

use futures_util::{StreamExt, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};
use world::Time;

use super::{Adapter, Remote, from_status, invalid_request, to_status};
use crate::protocol::{
    access,
    convert::{DecodeError, decode_session_id, relay::decode_envelope},
    error::Error,
    name::SessionId,
    namespace::Namespace,
    proto::{RelayKind, Relayed},
    relay::{Envelope, Relay},
};

/// The most messages that a client queues for the connection.
const MAX_QUEUED_MESSAGES: usize = 1024;

/// The messages of a stream, up to its first error.
fn decoded(stream: Streaming<Relayed>) -> BoxStream<'static, Envelope> {
    let decode = |relayed: Result<Relayed, Status>| decode_envelope(relayed.ok()?).ok();
    stream.scan((), move |(), relayed| std::future::ready(decode(relayed))).boxed()
}

impl Remote {
    pub(super) async fn open_relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        let (queue, queued) = mpsc::channel::<Envelope>(MAX_QUEUED_MESSAGES);
        let (kind, id) = (RelayKind::Start.into(), namespace.0.into());
        let start = Relayed { kind, id, peer: session.0, body: Vec::new() };
        let outgoing =
            futures_util::stream::iter([start]).chain(ReceiverStream::new(queued).map(Into::into));
        let mut client = self.client.clone();
        let incoming = match self.world.until(deadline, client.relay(outgoing)).await {
            Ok(Ok(response)) => decoded(response.into_inner()),
            Ok(Err(status)) => return Err(from_status(status)),
            Err(_) => return Err(Error::Unreachable),
        };
        Ok(Relay { sender: Arc::new(move |envelope| drop(queue.try_send(envelope))), incoming })
    }
}

impl Adapter {
    pub(super) async fn serve_relay(
        &self,
        request: Request<Streaming<Relayed>>,
    ) -> Result<BoxStream<'static, Result<Relayed, Status>>, Status> {
        let (principal, mut stream) = (wire::principal(&request), request.into_inner());
        let no_start = || invalid_request(DecodeError("a relay stream must name its session"));
        let first = self.world.until(self.deadline(), stream.message()).await;
        let start = first.map_err(|_| no_start())??;
        let start = start.filter(|it| it.kind() == RelayKind::Start).ok_or_else(no_start)?;
        let namespace = Namespace(u16::try_from(start.id).map_err(|_| no_start())?);
        if let Some(principal) = principal {
            access::check_relay(&principal, (start.peer, namespace), &self.names)?;
        }
        let session = decode_session_id(start.peer).map_err(invalid_request)?;
        let relay = self.service.relay(session, namespace, self.deadline()).await;
        let Relay { sender, incoming } = relay.map_err(|error| to_status(&error))?;
        let receive = decoded(stream).for_each(move |envelope| {
            sender(envelope);
            std::future::ready(())
        });
        // Dropping the response also stops the receiving.
        Ok(incoming.take_until(Box::pin(receive)).map(|envelope| Ok(envelope.into())).boxed())
    }
}
