//! `plumeria cert`: shows and renews a certificate, replaces the CA, and issues certificates without a
//! running cluster, for the move to TLS and after a disaster.

mod replace_ca;

use std::{path::Path, time::Duration};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    tls::renewal,
};
use nodes::{NodeDir, TlsDir};
use serde_json::json;
pub(super) use wire::pki::format_time as timestamp;
use wire::{
    ClusterId,
    auth::{Grant, GrantKind, Principal},
    pki::{self, Authority, CertificateInfo, SigningRequest},
};
use world::World;

use crate::{
    args::node::{CertCommand, Subject},
    command::default_cluster,
    output::Output,
};

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

pub(crate) async fn run(
    world: &World,
    command: &CertCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        CertCommand::Show { dir } => show(world, &tls_dir(world, dir), output),
        CertCommand::Renew(cluster) => {
            let (_, dir) = default_cluster::connect(world, cluster)?;
            renewal::agent()?.refresh(true, world.clock.now() + timeout).await?;
            show(world, &dir, output)
        }
        CertCommand::ReplaceCa(command) => replace_ca::run(world, command, timeout, output).await,
        CertCommand::CreateCa { dir, cluster_id } => {
            create_ca(world, &tls_dir(world, dir), *cluster_id, output)
        }
        CertCommand::Request { dir } => {
            let request = request(&tls_dir(world, dir))?;
            output.json(&json!({ "request": request }));
            output.line(request.trim_end());
            Ok(())
        }
        CertCommand::Sign { ca_dir, request, subject } => {
            let authority = tls_dir(world, ca_dir).authority()?;
            let certificate = sign(world, &authority, &read_input(request)?, subject)?;
            let ca = authority.certificate_pem();
            output.json(&json!({ "certificate": certificate, "ca": ca }));
            output.line(&format!("{}\n{}", certificate.trim_end(), ca.trim_end()));
            Ok(())
        }
        CertCommand::Install { dir, file } => {
            let (dir, text) = (tls_dir(world, dir), read_input(file)?);
            let parts: Vec<&str> =
                text.split_inclusive(END_OF_CERTIFICATE).map(str::trim).collect();
            let ([certificate, ca] | [certificate, ca, ""]) = parts[..] else {
                let shown = file.display();
                return Err(Failure::usage(format!(
                    "{shown} is not the output of `plumeria cert sign`"
                )));
            };
            dir.install(&format!("{ca}\n"), &format!("{certificate}\n"))?;
            show(world, &dir, output)
        }
        CertCommand::Issue { ca_dir, dir, subject } => {
            let (ca_dir, dir) = (tls_dir(world, ca_dir), tls_dir(world, dir));
            let authority = ca_dir.authority()?;
            let certificate = sign(world, &authority, &request(&dir)?, subject)?;
            let installed = dir.install(&authority.certificate_pem(), &certificate)?;
            if installed.principal.has(GrantKind::Coordinator) {
                dir.store_authority(&authority)?;
            }
            dir.store_revoked(&(&ca_dir.revoked()? | &dir.revoked()?))?;
            show(world, &dir, output)
        }
    }
}

/// The TLS directory of the node directory `path`, or else `path` itself.
fn tls_dir(world: &World, path: &Path) -> TlsDir {
    let node = NodeDir::new(world, path);
    if node.is_claimed() { node.tls() } else { TlsDir::new(world, path) }
}

fn create_ca(world: &World, dir: &TlsDir, cluster: ClusterId, output: Output) -> Outcome {
    let shown = dir.path().display();
    let changed = !dir.has_authority();
    if changed && dir.certificate().is_ok() {
        return Err(Failure::usage(format!(
            "{shown} holds a node's certificate: create the CA in a new directory"
        )));
    }
    if changed {
        let authority = Authority::create(cluster, world.clock.wall());
        dir.store_authority(&authority.map_err(nodes::Error::from)?)?;
    }
    let fingerprint = dir.authority()?.fingerprint().to_string();
    output.json(&json!({ "dir": shown.to_string(), "ca": fingerprint, "changed": changed }));
    let verb = if changed { "now" } else { "already" };
    output.line(&format!("{shown} {verb} holds the CA {fingerprint}; keep a copy in a safe place"));
    Ok(())
}

fn request(dir: &TlsDir) -> Result<String, nodes::Error> {
    Ok(dir.ensure_key()?.signing_request()?)
}

fn sign(world: &World, ca: &Authority, request: &str, subject: &Subject) -> Outcome<String> {
    let is_coordinator = subject.grants.iter().any(|grant| grant.kind() == GrantKind::Coordinator);
    let grants = subject.grants.iter().cloned().chain(is_coordinator.then_some(Grant::Admin));
    let principal = Principal::new(subject.cluster_id, subject.node, grants);
    let request = SigningRequest::from_pem(request)
        .or_fail(Kind::Usage, || "this is not the output of `plumeria cert request`".into())?;
    let certificate = ca.issue(&request, &principal, world.clock.wall(), subject.cert_lifetime);
    certificate.or_fail(Kind::Failed, || "cannot sign the request".into())
}

fn show(world: &World, dir: &TlsDir, output: Output) -> Outcome {
    let (_, CertificateInfo { principal, issued_at, expires_at, .. }) = dir.certificate()?;
    let ca = pki::ca_fingerprint(&dir.ca()?).map_err(nodes::Error::from)?.to_string();
    let ca_end = pki::ca_expires_at(&dir.ca()?).map_err(nodes::Error::from)?.seconds;
    let grants: Vec<String> = principal.grants.iter().map(ToString::to_string).collect();
    output.json(&json!({
        "cluster": principal.cluster.to_string(),
        "node": principal.node,
        "grants": grants,
        "issued_at": timestamp(issued_at.seconds),
        "expires_at": timestamp(expires_at.seconds),
        "ca": ca,
        "ca_expires_at": timestamp(ca_end),
        "has_ca_key": dir.has_authority(),
    }));
    let (at, left) = (timestamp(expires_at.seconds), time_left(world, expires_at.seconds));
    output.line(&format!("node     {} of cluster {}", principal.node, principal.cluster));
    output.line(&format!("grants   {}", grants.join(", ")));
    output.line(&format!("expires  {at} ({left})"));
    output
        .line(&format!("CA       {ca}{}", if dir.has_authority() { ", with its key" } else { "" }));
    output.line(&format!("CA until {} ({})", timestamp(ca_end), time_left(world, ca_end)));
    warn_of_ca_expiry(world, dir)
}

/// Whether a CA that expires at this time should be replaced now.
pub(super) fn is_ca_expiring(world: &World, expires_at: i64) -> bool {
    let left = expires_at.saturating_sub(world.clock.wall().seconds);
    left < nodes::CA_EXPIRY_WARNING.as_secs().cast_signed()
}

/// Prints a warning if the CA in `dir` expires soon.
pub(super) fn warn_of_ca_expiry(world: &World, dir: &TlsDir) -> Outcome {
    let expires_at = pki::ca_expires_at(&dir.ca()?).map_err(nodes::Error::from)?.seconds;
    if is_ca_expiring(world, expires_at) {
        crate::output::notice(&format!(
            "warning: the CA expires at {} ({}), and the cluster then stops: run `plumeria cert \
             replace-ca` before that",
            timestamp(expires_at),
            time_left(world, expires_at)
        ));
    }
    Ok(())
}

/// Formats the time until an expiry, for example `in 6 days`.
pub(super) fn time_left(world: &World, expires_at: i64) -> String {
    match expires_at.saturating_sub(world.clock.wall().seconds) {
        ..=0 => "expired".to_owned(),
        left => {
            format!("in {}", indicatif::HumanDuration(Duration::from_secs(left.unsigned_abs())))
        }
    }
}

/// Reads a small text file, or standard input if `path` is `-`.
pub(super) fn read_input(path: &Path) -> Outcome<String> {
    let text = if path == Path::new("-") {
        client::read_text(std::io::stdin())
    } else {
        std::fs::File::open(path).and_then(client::read_text)
    };
    text.or_fail(Kind::Usage, || format!("cannot read {}", path.display()))
}
