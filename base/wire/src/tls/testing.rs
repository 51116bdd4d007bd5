//! A CA for tests and benchmarks, which makes worlds for any principal. Errors are panics.

use std::{path::Path, time::Duration};

use world::{Wall, World};

use super::{
    credentials::{CA_FILE, CERTIFICATE_FILE, Credentials, KEY_FILE, Mode, Pems},
    net::{bootstrap, secure},
};
use crate::{
    auth::{Grant, Principal},
    identity::ClusterId,
    pki::{Authority, NodeKey, SigningRequest},
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The first record of a client that offers only TLS 1.2, with algorithms that suit a [`TestCa`].
#[must_use]
pub fn tls12_client_hello() -> Vec<u8> {
    let headers = [0x16, 3, 1, 0, 73, 1, 0, 0, 69, 3, 3];
    let random = [7; 32];
    // No session, ECDHE-ECDSA-AES128-GCM-SHA256, no compression, 26 bytes of extensions.
    let offers = [0, 0, 2, 0xc0, 0x2b, 1, 0, 0, 26];
    let (curves, point_formats) = ([0, 10, 0, 4, 0, 2, 0, 23], [0, 11, 0, 2, 1, 0]);
    let (signatures, extended_secret) = ([0, 13, 0, 4, 0, 2, 4, 3], [0, 23, 0, 0]);
    [&headers[..], &random, &offers, &curves, &point_formats, &signatures, &extended_secret]
        .concat()
}

/// The CA of a test cluster.
pub struct TestCa {
    world: World,
    cluster: ClusterId,
    authority: Authority,
}

impl TestCa {
    /// Generates a CA for `cluster`. The worlds that it makes are based on `world`.
    #[must_use]
    pub fn new(world: &World, cluster: ClusterId) -> Self {
        let authority = Authority::create(cluster, world.clock.wall()).expect("a new CA");
        Self { world: world.clone(), cluster, authority }
    }

    /// Returns the CA.
    #[must_use]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Issues a certificate for a new key.
    #[must_use]
    pub fn pems(&self, node: u64, grants: &[Grant], lifetime: Duration) -> Pems {
        self.issue(node, grants, self.world.clock.wall(), lifetime)
    }

    fn issue(&self, node: u64, grants: &[Grant], now: Wall, lifetime: Duration) -> Pems {
        let key = NodeKey::generate().expect("a new key");
        let principal = Principal::new(self.cluster, node, grants.iter().cloned());
        let certificate = key
            .signing_request()
            .and_then(|request| SigningRequest::from_pem(&request))
            .and_then(|request| self.authority.issue(&request, &principal, now, lifetime))
            .expect("a new certificate");
        Pems { ca: self.authority.certificate_pem(), certificate, key: key.to_pem() }
    }

    /// Creates `dir` with the files of a certificate that is valid for a day.
    pub fn write(&self, dir: &Path, node: u64, grants: &[Grant]) {
        let Pems { ca, certificate, key } = self.pems(node, grants, DAY);
        self.world.disk.create_dir_all(dir).expect("a writable directory");
        for (name, text) in [(CA_FILE, ca), (KEY_FILE, key), (CERTIFICATE_FILE, certificate)] {
            self.world.disk.replace(&dir.join(name), text.as_bytes()).expect("a writable file");
        }
    }

    /// Returns credentials that are valid for a day.
    #[must_use]
    pub fn credentials(&self, node: u64, grants: &[Grant], mode: Mode) -> Credentials {
        Credentials::new(&self.world, &self.pems(node, grants, DAY), mode).expect("valid files")
    }

    /// Returns a world that requires TLS, with a certificate that is valid for a day.
    #[must_use]
    pub fn world(&self, node: u64, grants: &[Grant]) -> World {
        self.world_with(&self.pems(node, grants, DAY))
    }

    /// Returns a world that requires TLS, with these files.
    #[must_use]
    pub fn world_with(&self, pems: &Pems) -> World {
        secure(
            &self.world,
            Credentials::new(&self.world, pems, Mode::Require).expect("valid files"),
        )
    }

    /// Returns a world whose certificate expired a day ago.
    #[must_use]
    pub fn expired_world(&self, node: u64, grants: &[Grant]) -> World {
        let seconds = self.world.clock.wall().seconds - 2 * DAY.as_secs() as i64;
        self.world_with(&self.issue(node, grants, Wall { seconds, nanos: 0 }, DAY))
    }

    /// Returns a world that trusts this CA, but whose certificate is from another one.
    #[must_use]
    pub fn foreign_world(&self, node: u64, grants: &[Grant]) -> World {
        let mut pems = Self::new(&self.world, self.cluster).pems(node, grants, DAY);
        pems.ca.push_str(&self.authority.certificate_pem());
        self.world_with(&pems)
    }

    /// Returns a world that trusts this CA and has no certificate.
    #[must_use]
    pub fn anonymous_world(&self) -> World {
        bootstrap(&self.world, self.authority.fingerprint())
    }
}
