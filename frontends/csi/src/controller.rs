//! The controller service: creates, expands and deletes claims. It needs no mount and no privileges,
//! and keeps all its state in the volumes.

mod capacity;
mod claims;
pub(crate) mod parameters;
mod sessions;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use client::{config::Client, failure::Outcome};
use fs::Fs;
use runtime::signals::Shutdown;
use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};
use world::World;

use self::{capacity::Capacity, parameters::Parameters, sessions::Sessions};
use crate::{
    capability::Access,
    grpc::{Route, Server},
    handle::{Handle, require},
    identity::{Driver, service_capabilities},
    pending::{Pending, still_running},
    proto::identity_server::IdentityServer,
    proto::{
        Confirmed, CreateVolumeRequest, CreateVolumeResponse, DeleteVolumeRequest, Empty,
        ExpandVolumeRequest, ExpandVolumeResponse, ServiceCapabilities, ValidateRequest,
        ValidateResponse, Volume, VolumeCapability,
        controller_server::{Controller, ControllerServer},
    },
};

const CREATE_DELETE_VOLUME: i32 = 1;
const EXPAND_VOLUME: i32 = 9;
const SINGLE_NODE_MULTI_WRITER: i32 = 13;

/// How long a call waits for a deletion, which then continues in the background. The provisioner
/// gives up after ten seconds by default.
const DELETE_WAIT: Duration = Duration::from_secs(5);
/// How much longer than the timeout other calls wait, so that they can report the cause of a failure.
const REPLY_MARGIN: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Serves the identity and controller services until a shutdown signal arrives.
pub async fn run(
    world: &World,
    client: &Client,
    driver: Driver,
    on_ready: impl FnOnce(),
) -> Outcome {
    let mut shutdown = Shutdown::listen()?;
    let service = Arc::new(Service {
        world: world.clone(),
        sessions: Arc::new(Sessions::new(world, client, driver.timeout)?),
        pending: Pending::default(),
        is_stopping: Arc::default(),
        reply_timeout: driver.timeout.saturating_add(REPLY_MARGIN),
        check_mount_options: driver.check_mount_options,
    });
    let routes = vec![
        Route::new(IdentityServer::new(driver.clone())),
        Route::new(ControllerServer::from_arc(Arc::clone(&service))),
    ];
    let server = Server::start(world, &driver.socket, routes).await?;
    on_ready();
    shutdown.requested().await;
    drop(server);
    service.stop(driver.timeout).await;
    Ok(())
}

struct Service {
    world: World,
    sessions: Arc<Sessions>,
    pending: Pending,
    is_stopping: Arc<AtomicBool>,
    reply_timeout: Duration,
    check_mount_options: fn(&[String]) -> Outcome,
}

impl Service {
    /// Runs `work` on the volume of `handle`, and waits up to `wait` for its result. The work is never
    /// cancelled. Returns `None` if there is no such volume.
    async fn execute<T, W>(
        &self,
        handle: Handle,
        wait: Duration,
        work: impl FnOnce(Arc<Fs>, Handle) -> W + Send + 'static,
    ) -> Result<Option<T>, Status>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let claim = handle.to_string();
        let operation = self.pending.begin(&claim)?;
        if self.is_stopping.load(Ordering::SeqCst) {
            return Err(Status::unavailable("the controller is stopping"));
        }
        let (sessions, subject) = (Arc::clone(&self.sessions), claim.clone());
        let (sender, receiver) = oneshot::channel();
        self.world.spawn("claim operation", async move {
            let result = match sessions.acquire(&handle.volume).await {
                Ok(Some(session)) => {
                    let result = work(Arc::clone(session.fs()), handle).await;
                    sessions.release(session).await;
                    result.map(Some)
                }
                Ok(None) => Ok(None),
                Err(status) => Err(status),
            };
            if let Err(status) = &result {
                tracing::warn!(claim, error = status.message(), "operation on a claim failed");
            }
            drop(operation);
            let _ = sender.send(result);
        });
        match self.world.until(self.world.clock.now() + wait, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(still_running(&subject)),
        }
    }

    /// Why one of `capabilities` is not supported.
    fn find_unsupported(&self, capabilities: &[VolumeCapability]) -> Option<String> {
        capabilities.iter().find_map(|capability| match Access::of(capability) {
            Ok(access) => {
                (self.check_mount_options)(&access.options.shared).err().map(|it| format!("{it:#}"))
            }
            Err(reason) => Some(reason),
        })
    }

    /// Interrupts the deletions, and waits until the sessions are closed. Mounts would otherwise wait
    /// for their leases.
    async fn stop(&self, timeout: Duration) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let deadline = self.world.clock.now() + timeout;
        while !self.pending.is_empty() && self.world.clock.now() < deadline {
            self.world.clock.sleep(STOP_POLL_INTERVAL).await;
        }
    }
}

fn require_capabilities(capabilities: &[VolumeCapability]) -> Result<(), Status> {
    if capabilities.is_empty() {
        return Err(Status::invalid_argument("volume_capabilities is missing"));
    }
    Ok(())
}

#[async_trait]
impl Controller for Service {
    async fn controller_get_capabilities(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<ServiceCapabilities>, Status> {
        Ok(service_capabilities(&[CREATE_DELETE_VOLUME, EXPAND_VOLUME, SINGLE_NODE_MULTI_WRITER]))
    }

    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        require("name", &request.name)?;
        require_capabilities(&request.volume_capabilities)?;
        if let Some(reason) = self.find_unsupported(&request.volume_capabilities) {
            return Err(Status::invalid_argument(reason));
        }
        if request.volume_content_source.is_some() || !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument(
                "a claim can have neither a data source nor a volume attributes class",
            ));
        }
        let capacity = Capacity::new(request.capacity_range.unwrap_or_default())?;
        let Parameters { handle, settings, origin } =
            Parameters::parse(&request.name, &request.parameters)
                .map_err(Status::invalid_argument)?;
        let (volume_id, volume) = (handle.to_string(), handle.volume.clone());
        let create = move |fs: Arc<Fs>, handle: Handle| async move {
            claims::create(&fs, &handle, settings, capacity, origin.as_deref()).await
        };
        let bytes = self.execute(handle, self.reply_timeout, create).await?.ok_or_else(|| {
            Status::invalid_argument(format!(
                "there is no volume {volume}: see `plumeria volume ls`"
            ))
        })?;
        let capacity_bytes = i64::try_from(bytes.unwrap_or(0)).unwrap_or(i64::MAX);
        let volume = Some(Volume { capacity_bytes, volume_id });
        Ok(Response::new(CreateVolumeResponse { volume }))
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Result<Response<Empty>, Status> {
        let handle = match Handle::parse(&request.get_ref().volume_id) {
            Err(status) if status.code() == Code::NotFound => return Ok(Response::new(Empty {})),
            parsed => parsed?,
        };
        let is_stopping = Arc::clone(&self.is_stopping);
        let delete = move |fs: Arc<Fs>, handle: Handle| async move {
            claims::delete(&fs, &handle, &is_stopping).await
        };
        self.execute(handle, DELETE_WAIT, delete).await?;
        Ok(Response::new(Empty {}))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ExpandVolumeRequest>,
    ) -> Result<Response<ExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let range =
            request.capacity_range.filter(|it| it.required_bytes != 0 || it.limit_bytes != 0);
        let range = range.ok_or_else(|| Status::invalid_argument("capacity_range is missing"))?;
        let (capacity, handle) = (Capacity::new(range)?, Handle::parse(&request.volume_id)?);
        let missing = handle.not_found();
        let expand = move |fs: Arc<Fs>, handle: Handle| async move {
            claims::expand(&fs, &handle, capacity).await
        };
        let bytes = self.execute(handle, self.reply_timeout, expand).await?.ok_or(missing)?;
        let capacity_bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(Response::new(ExpandVolumeResponse { capacity_bytes }))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<ValidateRequest>,
    ) -> Result<Response<ValidateResponse>, Status> {
        let ValidateRequest { volume_id, volume_capabilities } = request.into_inner();
        require_capabilities(&volume_capabilities)?;
        let handle = Handle::parse(&volume_id)?;
        let missing = handle.not_found();
        let check =
            |fs: Arc<Fs>, handle: Handle| async move { claims::check_exists(&fs, &handle).await };
        self.execute(handle, self.reply_timeout, check).await?.ok_or(missing)?;
        Ok(Response::new(match self.find_unsupported(&volume_capabilities) {
            Some(message) => ValidateResponse { confirmed: None, message },
            None => ValidateResponse {
                confirmed: Some(Confirmed { volume_capabilities }),
                message: String::new(),
            },
        }))
    }
}
