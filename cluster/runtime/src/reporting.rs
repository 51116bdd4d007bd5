//! The parts of a role's report that all roles share, and a process's own HTTP endpoints.

use std::{collections::BTreeSet, sync::Arc};

use client::failure::{Kind, OrFail as _, Outcome};
use metrics::{Recent, Snapshot, catalog};
use monitor::{Probes, Report, Reporter};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use wire::Detour;
use world::{Address, Time, World, background};

/// The release. All crates of the workspace share it.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The detours that a report names. That of a mount must fit into a lease renewal.
const MAX_DETOURS: usize = 16;
const MAX_FAILING_TASKS: usize = 4;

static RECENT: Mutex<Recent> = Mutex::new(Recent::new());

/// Builds a report from the metrics of the process, and from those that `collect` adds.
pub fn report(
    world: &World,
    not_ready: Option<String>,
    collect: impl FnOnce(&mut Snapshot),
) -> Report {
    let mut metrics = Snapshot::default();
    metrics.set_labeled(&catalog::BUILD_INFO, VERSION, 1);
    metrics.set(&catalog::READY, not_ready.is_none().into());
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    metrics.set_seconds(&catalog::PROCESS_CPU, cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9);
    if let Some(bytes) = resident_bytes() {
        metrics.set(&catalog::PROCESS_MEMORY, bytes);
    }
    if let Some(credentials) = wire::tls::credentials(world) {
        let certificate = credentials.certificate();
        metrics.set_seconds(&catalog::CA_EXPIRY, credentials.ca_expires_at().seconds as f64);
        metrics.set_seconds(&catalog::CERTIFICATE_START, certificate.starts_at().seconds as f64);
        metrics.set_seconds(&catalog::CERTIFICATE_EXPIRY, certificate.expires_at.seconds as f64);
        metrics.set_seconds(&catalog::CERTIFICATE_RENEWAL, certificate.renew_at().seconds as f64);
    }
    for (peer, detour) in wire::detours(world).into_iter().take(MAX_DETOURS) {
        let metric = match detour {
            Detour::SmallPackets => &catalog::PATH_SMALL_PACKETS,
            Detour::Relay => &catalog::PATH_RELAYED,
        };
        metrics.set_labeled(metric, &peer.to_string(), 1);
    }
    if let Some(release) = crate::parent::release() {
        metrics.set_labeled(&catalog::SUPERVISOR_INFO, &release, 1);
    }
    let failing =
        background::list().into_iter().filter_map(|it| Some((it.failing_since?, it.name)));
    // The longest failure of a name is set last.
    for (since, task) in failing.collect::<BTreeSet<_>>().into_iter().take(MAX_FAILING_TASKS).rev()
    {
        metrics.set_labeled(&catalog::TASK_FAILING, task, world.clock.now().since(since).as_secs());
    }
    collect(&mut metrics);
    RECENT.lock().add_gauges(&mut metrics, world.clock.now().since(Time::ZERO));
    let version = VERSION.to_owned();
    Report { version, time: wall_seconds(world), not_ready, metrics, peers: Vec::new() }
}

/// The wall time in seconds since 1970.
pub fn wall_seconds(world: &World) -> f64 {
    let now = world.clock.wall();
    now.seconds as f64 + f64::from(now.nanos) / 1e9
}

fn resident_bytes() -> Option<u64> {
    Some(world::procfs::Task::own().memory()?.resident)
}

/// Makes a reporter of a function.
pub fn reporter(report: impl Fn() -> Report + Send + Sync + 'static) -> Arc<dyn Reporter> {
    struct Function<F>(F);
    impl<F: Fn() -> Report + Send + Sync> Reporter for Function<F> {
        fn report(&self) -> Report {
            self.0()
        }
    }
    Arc::new(Function(report))
}

/// The process's `/metrics`, `/livez` and `/readyz`, if it has an address for them.
pub struct Endpoints(Option<Probes>);

impl Endpoints {
    /// Starts serving. Call this before the role starts, which may wait for other machines.
    #[world::compile_once]
    pub async fn start(world: &World, address: Option<&Address>, exposed: bool) -> Outcome<Self> {
        let Some(address) = address else { return Ok(Self(None)) };
        let listener = wire::listen(world, address).await;
        let listener =
            listener.or_fail(Kind::Failed, || "the `http` address is unusable".into())?;
        let probes = Probes::start(world, listener, exposed || address.is_local());
        tracing::info!(url = probes.url(), "serving metrics, livez and readyz");
        Ok(Self(Some(probes)))
    }

    /// Connects the endpoints to the role, which has started.
    pub fn attach(&self, reporter: &Arc<dyn Reporter>) {
        if let Some(probes) = &self.0 {
            probes.attach(Arc::clone(reporter));
        }
    }
}
