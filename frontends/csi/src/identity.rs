//! The identity service, which both the controller and the nodes offer.

use std::{path::PathBuf, time::Duration};

use async_trait::async_trait;
use client::failure::Outcome;
use tonic::{Request, Response, Status};

use crate::{
    proto::{
        CapabilityType, Empty, PluginCapabilities, PluginCapability, PluginInfo,
        identity_server::Identity,
    },
    proto::{ServiceCapabilities, ServiceCapability},
};

/// The name under which Kubernetes knows the driver by default.
pub const DEFAULT_NAME: &str = "plumeria.csi";
const MAX_NAME_BYTES: usize = 63;

const CONTROLLER_SERVICE: CapabilityType = CapabilityType { r#type: 1 };
const ONLINE_EXPANSION: CapabilityType = CapabilityType { r#type: 1 };

/// The settings that the controller and the node service share.
#[derive(Clone, Debug)]
pub struct Driver {
    /// See [`check_driver_name`].
    pub name: String,
    /// The Unix socket to serve on.
    pub socket: PathBuf,
    /// The limit for each wait for the cluster or for a mount.
    pub timeout: Duration,
    /// Checks the values of options for `plumeria mount`.
    pub check_mount_options: fn(&[String]) -> Outcome,
}

impl Driver {
    /// The driver `name`, which serves on `socket`.
    pub const fn new(name: String, socket: PathBuf, timeout: Duration) -> Self {
        Self { name, socket, timeout, check_mount_options: |_| Ok(()) }
    }
}

/// Checks that Kubernetes accepts `name` for a driver. The error states the rule.
pub fn check_driver_name(name: &str) -> Result<(), String> {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_label = |label: &str| {
        label.starts_with(is_alphanumeric)
            && label.ends_with(is_alphanumeric)
            && label.chars().all(|c| is_alphanumeric(c) || c == '-')
    };
    if name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) {
        return Ok(());
    }
    Err(format!("a driver's name is a lowercase domain name of up to {MAX_NAME_BYTES} characters"))
}

/// The reply that lists the capabilities with these numbers.
pub(crate) fn service_capabilities(numbers: &[i32]) -> Response<ServiceCapabilities> {
    let capability =
        |number: &i32| ServiceCapability { rpc: Some(CapabilityType { r#type: *number }) };
    Response::new(ServiceCapabilities { capabilities: numbers.iter().map(capability).collect() })
}

#[async_trait]
impl Identity for Driver {
    async fn get_plugin_info(&self, _: Request<Empty>) -> Result<Response<PluginInfo>, Status> {
        let vendor_version = runtime::reporting::VERSION.to_owned();
        Ok(Response::new(PluginInfo { name: self.name.clone(), vendor_version }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<PluginCapabilities>, Status> {
        let capabilities = vec![
            PluginCapability { service: Some(CONTROLLER_SERVICE), volume_expansion: None },
            PluginCapability { service: None, volume_expansion: Some(ONLINE_EXPANSION) },
        ];
        Ok(Response::new(PluginCapabilities { capabilities }))
    }

    /// Succeeds during an outage too, because a restart of the driver would not help.
    async fn probe(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        Ok(Response::new(Empty {}))
    }
}

#[cfg(test)]
mod tests {
    use super::{DEFAULT_NAME, check_driver_name};

    #[test]
    fn driver_name_is_a_domain_name() {
        assert_eq!(check_driver_name(DEFAULT_NAME), Ok(()));
        for name in ["", "../a", "a/b", "a..b", "-a", "A", "a".repeat(64).as_str()] {
            assert!(check_driver_name(name).is_err(), "{name}");
        }
    }
}
