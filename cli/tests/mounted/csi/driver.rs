//! Runs the controller and the node service beside a cluster, and calls them.

use std::{fs, path::PathBuf};

use csi::proto::{
    AccessMode, CapacityRange, CreateVolumeRequest, DeleteVolumeRequest, ExpandVolumeRequest, Mode,
    MountVolume, PublishRequest, StatsRequest, StatsResponse, UnpublishRequest, Volume,
    VolumeCapability, VolumeCondition, controller_client::ControllerClient,
    node_client::NodeClient,
};
use tokio::runtime::{Builder, Runtime};
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};

use crate::{
    harness::{Cluster, eventually},
    shell::{sh, wait_until},
    timers::DEADLINE,
};

pub(super) const MIB: i64 = 1 << 20;

/// A cluster that is mounted on `mnt`, and its driver. Targets are in `pods`.
pub(super) struct Driver {
    pub(super) cluster: Cluster,
    runtime: Runtime,
}

impl Driver {
    pub(super) fn new(cluster_flags: &[&str]) -> Self {
        let cluster = Cluster::new();
        cluster.start(cluster_flags);
        sh(&cluster, "mkdir pods registry");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut driver = Self { cluster, runtime };
        driver.start("controller", &[]);
        driver.start("node", &[]);
        driver
    }

    /// Starts the service `name`, and waits until it is ready.
    pub(super) fn start(&mut self, name: &str, flags: &[&str]) {
        let launcher = &mut self.cluster.launcher;
        let mut command = launcher.command();
        command.current_dir(launcher.root()).args(["csi", name, "data"]).args(flags);
        command.arg(format!("--socket={name}.sock"));
        if name == "node" {
            command.args(["--node-id=one", "--state-dir=state", "--registration-dir=registry"]);
        }
        launcher.start(name, &mut command).unwrap();
        wait_until("the driver to serve", || launcher.log(name).contains("serving plumeria.csi"));
    }

    /// The driver serves even if its first attempt to take over a mount has timed out.
    pub(super) fn await_take_over(&self) {
        let log = || self.cluster.launcher.log("node");
        wait_until("the take-over", || log().contains("daemon of a shared mount started"));
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.cluster.launcher.kill(name).unwrap();
    }

    pub(super) fn terminate(&mut self, name: &str) {
        assert!(self.cluster.launcher.terminate(name, DEADLINE).unwrap().success());
    }

    pub(super) fn sh(&self, script: &str) -> String {
        sh(&self.cluster, script)
    }

    pub(super) fn target(&self, name: &str) -> PathBuf {
        self.cluster.path("pods").join(name)
    }

    /// The names of the shared mounts.
    pub(super) fn shared_mounts(&self) -> Vec<String> {
        let mounts = launcher::mount_points(&self.cluster.path("state/mounts")).unwrap();
        mounts.iter().map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect()
    }

    /// The process that serves the shared mount of the main volume.
    pub(super) fn daemon(&self) -> u32 {
        let daemon = runtime::control::daemon(&self.cluster.path("state/mounts/main"), DEADLINE);
        daemon.unwrap().local_pid().unwrap()
    }

    /// Asserts that the node has no mount, no target and no record.
    pub(super) fn assert_node_is_clean(&self) {
        let find =
            "find pods state/mounts state/records -ignore_readdir_race -mindepth 1 -maxdepth 1";
        assert_eq!(self.sh(&format!("{find} ! -name '*.lock'")), "");
        // The periodic check may lock a shared mount that has just been removed.
        wait_until("the locks to go", || self.sh(find).is_empty());
    }

    pub(super) fn channel(&self, socket: &str) -> Channel {
        let _context = self.runtime.enter();
        let address = format!("unix://{}", self.cluster.text(socket));
        Endpoint::from_shared(address).unwrap().connect_lazy()
    }

    pub(super) fn controller(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.channel("controller.sock"))
    }

    pub(super) fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(self.channel("node.sock"))
    }

    pub(super) fn wait<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        self.runtime.block_on(call).map(Response::into_inner)
    }

    /// Makes a call whose result does not matter.
    pub(super) fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(call);
    }

    pub(super) fn create(
        &self,
        name: &str,
        bytes: i64,
        parameters: &[(&str, &str)],
    ) -> Result<Volume, Status> {
        let request = CreateVolumeRequest {
            name: name.to_owned(),
            capacity_range: Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            volume_capabilities: vec![capability(Mode::MultiNodeMultiWriter, "")],
            parameters: parameters.iter().map(|&(a, b)| (a.to_owned(), b.to_owned())).collect(),
            ..CreateVolumeRequest::default()
        };
        Ok(self.wait(self.controller().create_volume(request))?.volume.unwrap())
    }

    /// Creates a claim of 1 MiB, and returns its handle.
    pub(super) fn claim(&self, name: &str) -> String {
        self.create(name, MIB, &[]).unwrap().volume_id
    }

    pub(super) fn expand(&self, id: &str, bytes: i64) -> Result<i64, Status> {
        let capacity_range = Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 });
        let request = ExpandVolumeRequest { volume_id: id.to_owned(), capacity_range };
        Ok(self.wait(self.controller().controller_expand_volume(request))?.capacity_bytes)
    }

    /// Repeats the call while the deletion is running.
    pub(super) fn delete(&self, id: &str) -> Result<(), Status> {
        eventually(|| {
            let request = DeleteVolumeRequest { volume_id: id.to_owned() };
            match self.wait(self.controller().delete_volume(request)) {
                Err(status) if status.code() == Code::Aborted => Err(status.to_string()),
                result => Ok(result.map(drop)),
            }
        })
    }

    pub(super) fn publish_request(&self, id: &str, target: &str, options: &str) -> PublishRequest {
        PublishRequest {
            volume_id: id.to_owned(),
            target_path: self.target(target).display().to_string(),
            volume_capability: Some(capability(Mode::MultiNodeMultiWriter, options)),
            ..PublishRequest::default()
        }
    }

    pub(super) fn send_publish(&self, request: PublishRequest) -> Result<(), Status> {
        self.wait(self.node().node_publish_volume(request)).map(drop)
    }

    pub(super) fn publish(&self, id: &str, target: &str, options: &str) -> Result<(), Status> {
        self.send_publish(self.publish_request(id, target, options))
    }

    pub(super) fn unpublish(&self, id: &str, target: &str) -> Result<(), Status> {
        let target_path = self.target(target).display().to_string();
        let request = UnpublishRequest { volume_id: id.to_owned(), target_path };
        self.wait(self.node().node_unpublish_volume(request)).map(drop)
    }

    pub(super) fn stats(&self, id: &str, target: &str) -> Result<StatsResponse, Status> {
        let volume_path = self.target(target).display().to_string();
        let request = StatsRequest { volume_id: id.to_owned(), volume_path };
        self.wait(self.node().node_get_volume_stats(request))
    }

    /// The message of an abnormal condition.
    pub(super) fn problem(&self, id: &str, target: &str) -> Option<String> {
        let stats = self.stats(id, target).unwrap();
        assert!(!stats.usage.is_empty(), "the kubelet would discard the condition");
        let VolumeCondition { abnormal, message } = stats.volume_condition.unwrap();
        abnormal.then_some(message)
    }

    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.cluster.path(path)).unwrap_or_else(|error| error.to_string())
    }
}

pub(super) fn capability(mode: Mode, options: &str) -> VolumeCapability {
    VolumeCapability {
        block: None,
        mount: Some(MountVolume {
            mount_flags: vec![options.to_owned()],
            ..MountVolume::default()
        }),
        access_mode: Some(AccessMode { mode: mode.into() }),
    }
}

#[track_caller]
pub(super) fn assert_fails<T: std::fmt::Debug>(result: Result<T, Status>, code: Code) {
    let status = result.unwrap_err();
    assert_eq!(status.code(), code, "{status}");
}
