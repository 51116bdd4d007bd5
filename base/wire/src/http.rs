//! Serves HTTP on a listener of the [`World`], with limits on idle and slow peers.

use std::time::Duration;

use hyper::{
    Request, Response,
    body::{Body, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsAcceptor;
use world::{Listener, Stream, World, background::Owned};

use crate::accept::Acceptor;

/// The settings of a server. Each connection serves one request.
#[derive(Clone)]
pub struct HttpOptions {
    /// Makes it HTTPS.
    pub tls: Option<TlsAcceptor>,
    /// The maximum size of a request's headers.
    pub max_request_bytes: usize,
    /// The time limit for a connection.
    pub timeout: Duration,
    /// Capitalizes the names of headers.
    pub title_case: bool,
}

/// Answers requests with `respond` until the result is dropped.
pub fn serve_http<F, B>(
    world: &World,
    listener: Box<dyn Listener>,
    options: HttpOptions,
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
) -> Owned
where
    F: Future<Output = Result<Response<B>, !>> + Send + 'static,
    B: Body<Data: Send, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let context = world.clone();
    Owned::spawn(world, "http server", async move {
        let acceptor = Acceptor::new(&context, listener);
        loop {
            let (stream, handshake) = acceptor.accept().await;
            let (tls, respond) = (options.tls.clone(), respond.clone());
            let served = async move {
                let stream: Box<dyn Stream> = match tls {
                    Some(tls) => Box::new(tls.accept(stream).await.ok()?),
                    None => stream,
                };
                let service = service_fn(move |request| {
                    handshake.complete();
                    respond(request)
                });
                let connection = http1::Builder::new()
                    .keep_alive(false)
                    // A client may close its sending side and still expect the response.
                    .half_close(true)
                    .max_buf_size(options.max_request_bytes)
                    .title_case_headers(options.title_case)
                    // The connection's deadline also limits reading the headers.
                    .header_read_timeout(None)
                    .serve_connection(TokioIo::new(stream), service);
                connection.await.ok()
            };
            let (world, deadline) = (context.clone(), context.clock.now() + options.timeout);
            context.spawn("http connection", async move {
                // Timeouts, disconnects and malformed requests affect only this client.
                let _ = world.until(deadline, served).await;
            });
        }
    })
}
