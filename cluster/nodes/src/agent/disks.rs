//! Extends the node's certificate to a new disk.

use wire::NodeId;
use world::{Address, Time};

use super::Agent;
use crate::{client::EnrollmentClient, error::Error, proto, tls_dir::TlsDir};

impl Agent {
    /// Gets a certificate that also covers block server `server`. The caller must listen at
    /// `address`, where that server will, so that the cluster can test it.
    ///
    /// # Errors
    /// If the directory is not writable, or the cluster refuses or does not answer by `deadline`.
    pub async fn add_block_server(
        &self,
        server: NodeId,
        address: &Address,
        deadline: Time,
    ) -> Result<(), Error> {
        // The machine must know a new CA before it gets a certificate from it.
        self.renew(false, deadline).await?;
        // A concurrent renewal would replace the certificate with one that lacks the grant.
        let _lock = self.lock(deadline).await?;
        let read = |dir: TlsDir| Ok((dir.certificate()?.0, dir.key()?.signing_request()?));
        let (certificate, signing_request) = self.with_dir(read).await?;
        let address = address.to_string();
        let request =
            proto::AddDiskRequest { certificate, signing_request, server: server.0, address };
        let cluster = self.credentials.principal().cluster;
        let mut client = EnrollmentClient::new(&self.world, cluster, &self.coordinators());
        let certificate = client.add_disk(request, deadline).await?;
        self.with_dir(move |dir| dir.install(&dir.ca()?, &certificate)).await?;
        let credentials = self.credentials.clone();
        self.world.blocking(move || credentials.reload()).await?;
        Ok(())
    }
}
