//! `plumeria dashboard`, and the dashboard of `plumeria dev`.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
};
use monitor::{Access, Dashboard, HttpServer, Identity};
use runtime::{parent, signals::Shutdown};
use server::{admin::observer::Observer, dev::datadir::DataDir};
use world::{Address, Listener, World};

use super::{cert::read_input, default_cluster};
use crate::{
    args::monitor::{self as args, DASHBOARD_PORT},
    output::Output,
};

/// How many ports after the default one `plumeria dev` tries, before it takes any free port.
const ALTERNATIVE_PORTS: u16 = 10;

pub(crate) async fn run(world: &World, args: &args::Dashboard, output: Output) -> Outcome {
    let name = default_cluster::locate(args.cluster.cluster.as_deref())?;
    let observer = Observer::new(world, &Client::find(&name)?)?.named(&name);
    let address = args.listen.clone().unwrap_or_else(|| loopback(DASHBOARD_PORT));
    let access = access(args, &address)?;
    let server = serve(world, observer, listen(world, &address, &access).await?, access);
    let mut shutdown = Shutdown::listen()?;
    parent::report_ready();
    let url = server.url();
    let targets = format!("{}targets", without_secret(url));
    output.line(&format!("dashboard: {url}\nPrometheus finds its targets at {targets}"));
    output.json(&serde_json::json!({ "url": url, "targets": targets }));
    shutdown.requested().await;
    Ok(())
}

/// Serves the dashboard of the `dev` cluster in `dir` on `address`, or else on a free loopback port.
pub(super) async fn serve_locally(
    world: &World,
    dir: &DataDir,
    address: Option<&Address>,
) -> Outcome<HttpServer> {
    let observer = Observer::new(world, &dir.client())?.named(&dir.root);
    let access = Access::default();
    if let Some(address) = address {
        return Ok(serve(world, observer, listen(world, address, &access).await?, access));
    }
    for port in DASHBOARD_PORT..DASHBOARD_PORT + ALTERNATIVE_PORTS {
        if let Ok(listener) = world.net.listen(&loopback(port)).await {
            return Ok(serve(world, observer, listener, access));
        }
    }
    Ok(serve(world, observer, listen(world, &loopback(0), &access).await?, access))
}

fn without_secret(url: &str) -> String {
    let parts = if url.starts_with("http") { 3 } else { usize::MAX };
    url.split_inclusive('/').take(parts).collect()
}

/// What the secret in the address follows from. A node's key keeps that the same after a restart.
fn seed(world: &World, client: &Client) -> Vec<u8> {
    let key = client.tls.as_ref().and_then(|tls| std::fs::read(tls.dir.join("node.key")).ok());
    key.filter(|key| !key.is_empty()).unwrap_or_else(|| {
        let mut random = vec![0; 32];
        world.rng().fill(&mut random);
        random
    })
}

fn loopback(port: u16) -> Address {
    Address::Tcp(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port))
}

async fn listen(world: &World, address: &Address, access: &Access) -> Outcome<Box<dyn Listener>> {
    access.check(address).map_err(Failure::usage)?;
    wire::listen(world, address).await.or_fail(Kind::Failed, || "cannot serve the dashboard".into())
}

fn serve(
    world: &World,
    observer: Observer,
    listener: Box<dyn Listener>,
    access: Access,
) -> HttpServer {
    let access = access.with_secret(&seed(world, observer.client()), &listener.address());
    let server = Dashboard::serve(world, listener, access, Arc::new(observer));
    tracing::info!(url = without_secret(server.url()), "dashboard started");
    server
}

fn access(args: &args::Dashboard, address: &Address) -> Outcome<Access> {
    let mut access = Access { hosts: args.allow_host.clone(), ..Access::default() };
    access.hosts.extend([address.host(), identity::host_name()]);
    if let Some((certificate, key)) = args.tls_cert.as_ref().zip(args.tls_key.as_ref()) {
        let identity =
            Identity::from_pem(read_input(certificate)?.as_bytes(), read_input(key)?.as_bytes())
                .map_err(|reason| {
                    Failure::usage(format!(
                        "cannot use {} and {}: {reason}",
                        certificate.display(),
                        key.display()
                    ))
                })?;
        access.tls = Some(identity);
    }
    if let Some(file) = &args.password_file {
        access.password = Some(read_input(file)?.trim().to_owned());
    }
    Ok(access)
}
