//! Registers the driver with the kubelet, which calls every socket that appears in its registration
//! directory.

use std::path::Path;

use async_trait::async_trait;
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};
use world::World;

use crate::{
    grpc::{Route, Server},
    identity::Driver,
    proto::registration::{
        InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
        registration_server::{Registration, RegistrationServer},
    },
};

struct Service {
    info: PluginInfo,
    refuse: mpsc::Sender<Failure>,
}

/// Starts serving in `directory`. If the kubelet refuses the driver, `refuse` gets the reason.
pub(super) async fn serve(
    world: &World,
    driver: &Driver,
    directory: &Path,
    refuse: mpsc::Sender<Failure>,
) -> Outcome<Server> {
    let endpoint = std::path::absolute(&driver.socket)
        .or_fail(Kind::Usage, || format!("cannot find {}", driver.socket.display()))?;
    let info = PluginInfo {
        r#type: "CSIPlugin".to_owned(),
        name: driver.name.clone(),
        endpoint: endpoint.to_string_lossy().into_owned(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    let route = Route::new(RegistrationServer::new(Service { info, refuse }));
    Server::start(world, &directory.join(format!("{}-reg.sock", driver.name)), vec![route]).await
}

#[async_trait]
impl Registration for Service {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(self.info.clone()))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        if plugin_registered {
            tracing::info!(driver = self.info.name, "CSI driver registered with the kubelet");
        } else {
            let message = format!("the kubelet has refused the driver: {error}");
            // A full channel has an earlier refusal, which ends the driver.
            let _ = self.refuse.try_send(Failure::new(Kind::Failed, message));
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
