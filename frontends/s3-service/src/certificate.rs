//! Reads a gateway's certificate from its files, and again when they change.

use std::{path::PathBuf, sync::Arc, time::Duration};

use client::failure::{Failure, Outcome};
use s3::Certificate;
use world::{World, background};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The chain and the key, or why they cannot be read.
type Contents = Result<[Vec<u8>; 2], String>;

pub(super) struct CertificateFiles {
    paths: [PathBuf; 2],
    /// What was last read, whether or not it was usable.
    contents: Contents,
    certificate: Arc<Certificate>,
}

fn read([chain, key]: &[PathBuf; 2]) -> Contents {
    let read = |path: &PathBuf| {
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
    };
    Ok([read(chain)?, read(key)?])
}

impl CertificateFiles {
    pub(super) fn load(chain: PathBuf, key: PathBuf) -> Outcome<Self> {
        let paths = [chain, key];
        let pems = read(&paths).map_err(Failure::usage)?;
        let certificate = Certificate::from_pem(&pems[0], &pems[1]).map_err(|reason| {
            let (chain, key) = (paths[0].display(), paths[1].display());
            Failure::usage(format!("cannot use {chain} and {key}: {reason}"))
        })?;
        Ok(Self { paths, contents: Ok(pems), certificate: Arc::new(certificate) })
    }

    pub(super) fn certificate(&self) -> Arc<Certificate> {
        Arc::clone(&self.certificate)
    }

    /// Keeps the previous certificate until both files belong together, so that they can be
    /// replaced one at a time. Never returns.
    pub(super) async fn follow(mut self, world: World) {
        loop {
            world.clock.sleep(CHECK_INTERVAL).await;
            let paths = self.paths.clone();
            let contents = world.blocking(move || read(&paths)).await;
            if contents == self.contents {
                continue;
            }
            self.contents = contents.clone();
            let replaced = contents.and_then(|[chain, key]| self.certificate.replace(&chain, &key));
            background::record(&replaced);
            match replaced {
                Ok(()) => tracing::info!("S3 gateway has loaded a new certificate"),
                Err(reason) => tracing::warn!(reason, "S3 gateway keeps its previous certificate"),
            }
        }
    }
}
