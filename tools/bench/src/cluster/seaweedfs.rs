//! SeaweedFS as an S3 server with TLS and one copy of the data.
//!
//! The caller supplies a network namespace without a route, so that nothing can leave the machine.

use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
    path::PathBuf,
    process::Command,
};

use anyhow::{Context as _, Result};
use launcher::Launcher;
use serde_json::json;

use crate::network::{Host, wait_for};

const PORT: u16 = 8333;
pub(super) const ACCESS_KEY: &str = "bench";
pub(super) const SECRET_KEY: &str = "bench-secret";
/// The server names its sockets in `/tmp` by their ports, so two servers would meet there.
const WITH_PRIVATE_TMP: &str = r#"mount -t tmpfs tmpfs /tmp && exec weed "$@""#;

/// Fails with the remedy if the server is not installed.
pub(crate) fn check_available() -> Result<()> {
    version().context("weed is not in PATH; `make bench` installs it").map(drop)
}

/// The installed version, such as `4.18`.
pub(crate) fn version() -> Option<String> {
    let output = Command::new("weed").arg("version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().find(|word| word.contains('.')).map(str::to_owned)
}

pub(super) fn bucket_url() -> String {
    format!("https://{}:{PORT}/bench", Ipv4Addr::LOCALHOST)
}

/// The server's self-signed certificate.
pub(super) fn certificate(launcher: &Launcher) -> PathBuf {
    launcher.path("s3.crt")
}

pub(super) fn start(launcher: &mut Launcher, host: &Host) -> Result<()> {
    let [key, config, data] = ["s3.key", "s3.json", "data/s3"].map(|name| launcher.path(name));
    let made = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
    fs::write(certificate(launcher), made.cert.pem())?;
    fs::write(&key, made.signing_key.serialize_pem())?;
    let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
    let identity = json!({ "name": "bench", "credentials": credentials, "actions": ["Admin"] });
    fs::write(&config, json!({ "identities": [identity] }).to_string())?;
    fs::create_dir(&data)?;
    let mut server = host.command("unshare");
    server.args(["--mount", "sh", "-c", WITH_PRIVATE_TMP, "sh", "server", "-ip=127.0.0.1"]);
    server.args([
        "-master.peers=none",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=1024",
    ]);
    server.args(["-volume.max=0", "-volume.preStopSeconds=0", "-dir"]).arg(data);
    server
        .args(["-s3", &format!("-s3.port={PORT}"), "-s3.port.iceberg=0", "-s3.config"])
        .arg(config);
    server.arg("-s3.cert.file").arg(certificate(launcher)).arg("-s3.key.file").arg(key);
    launcher.start("seaweedfs", &mut server)?;
    wait_for("SeaweedFS", || {
        host.enter(|| Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)).is_ok()))
    })
}
