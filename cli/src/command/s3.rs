//! `plumeria s3`: serves a volume over S3.

mod key;

use std::time::Duration;

use client::{config::Client, failure::Outcome};
use runtime::reporting::Endpoints;
use s3_service::Settings;
use world::World;

use crate::{
    args::{
        s3::{S3Command, Serve},
        volume::ClusterVolume,
    },
    output::Output,
};

pub(crate) async fn run(
    world: &World,
    command: &S3Command,
    exposed: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let serve = match command {
        S3Command::Serve(serve) => serve,
        S3Command::Key(command) => return key::run(world, command, timeout, output).await,
    };
    let client = find_client(&serve.target)?;
    let endpoints = Endpoints::start(world, serve.http.as_ref(), exposed).await?;
    let on_ready = |url: &str| {
        if !runtime::parent::is_background() {
            output.line(&format!("serving volume {} at {url}", client.volume()));
            output.json(&serde_json::json!({ "volume": client.volume(), "endpoint": url }));
        }
    };
    s3_service::run(world, &client, settings(serve), &endpoints, timeout, on_ready).await
}

fn find_client(target: &ClusterVolume) -> Outcome<Client> {
    Ok(Client::find(&target.cluster)?.on_volume(target.volume.as_deref()))
}

fn settings(serve: &Serve) -> Settings {
    let mut settings = Settings::default();
    settings.listen = serve.listen.unwrap_or(settings.listen);
    settings.tls = serve.tls_cert.clone().zip(serve.tls_key.clone());
    settings.of_dev = serve.of_dev;
    let Settings { server, objects, .. } = &mut settings;
    server.domains.clone_from(&serve.domain);
    server.max_connections = serve.max_connections.map_or(server.max_connections, usize::from);
    server.client_timeout = serve.client_timeout.unwrap_or(server.client_timeout);
    server.outage_timeout = serve.outage_timeout.unwrap_or(server.outage_timeout);
    server.allowed_origins.clone_from(&serve.allow_origin);
    objects.hash_limit = serve.hash_limit.unwrap_or(objects.hash_limit);
    objects.upload_expiry = serve.upload_expiry.unwrap_or(objects.upload_expiry);
    if let Some(region) = &serve.region {
        objects.region.clone_from(region);
    }
    settings
}
