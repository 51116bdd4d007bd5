//! Tests of the dashboard's server on an invented cluster.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::{
    Address, World,
    testing::{test_world, virtual_time},
};

use crate::{
    Access, ClientReport, ClusterState, Dashboard, HttpServer, Job, QuotaUsage, Report, Role,
    Server, Session, SessionState, Share, Source, TreeUsage, Usage, Volume, VolumeUsage,
};

const HOSTILE: &str = "<script>\"'`&";

struct Invented(Mutex<ClusterState>);

#[async_trait]
impl Source for Invented {
    async fn cluster(&self) -> (ClusterState, crate::Conditions) {
        (self.0.lock().clone(), Default::default())
    }

    async fn usage(&self) -> Option<Usage> {
        let volume = VolumeUsage { name: HOSTILE.to_owned(), ..VolumeUsage::default() };
        let id = "main:7".to_owned();
        let quota = QuotaUsage { directory: HOSTILE.to_owned(), id, ..QuotaUsage::default() };
        let share = Share { name: HOSTILE.to_owned(), bytes: u64::MAX, files: 1 };
        let divisions = vec![(HOSTILE.to_owned(), vec![share])];
        let tree = TreeUsage { volume: HOSTILE.to_owned(), divisions, ..TreeUsage::default() };
        Some(Usage {
            volumes: vec![volume],
            quotas: vec![quota],
            trees: vec![(tree, 1)],
            ..Usage::default()
        })
    }

    async fn report(&self, _: &Server) -> Result<Report, String> {
        Ok(Report { not_ready: Some("no lease".to_owned()), ..Report::default() })
    }

    async fn jobs(&self, _: &ClusterState, _: bool) -> Vec<(Job, crate::Submission)> {
        let (id, name, phase) = ("1".to_owned(), HOSTILE.to_owned(), "map".to_owned());
        vec![(
            Job { id, name, phase, finished: false, tasks: (1, 2), seconds: 3 },
            Default::default(),
        )]
    }

    async fn job_page(
        &self,
        _: &ClusterState,
        _: u64,
        _: &str,
        _: &str,
    ) -> Option<(&'static str, String)> {
        None
    }
}

fn cluster() -> ClusterState {
    let text = || HOSTILE.to_owned();
    let (address, domain, state) = (text(), text(), text());
    let server =
        Server { role: Role::Block, node: 11, address, domain, up: false, state, storage: None };
    let latest = ClientReport {
        report: Some(Report::default()),
        revocations: vec![(5, 9)],
        paths: [(5, text())].into(),
    };
    let mount =
        |id, state| Session { id, role: Role::Mount, name: text(), state, latest: latest.clone() };
    ClusterState {
        servers: vec![server],
        sessions: vec![mount(1, SessionState::Expired), mount(2, SessionState::Live)],
        volume: Some(Volume::default()),
        ..ClusterState::default()
    }
}

struct Fixture {
    world: World,
    address: Address,
    source: Arc<Invented>,
    _server: HttpServer,
}

impl Fixture {
    async fn start(access: Access) -> Self {
        let (world, source) = (test_world(), Arc::new(Invented(Mutex::new(cluster()))));
        let listener = world.net.listen(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address();
        let server = Dashboard::serve(&world, listener, access, source.clone());
        Self { world, address, source, _server: server }
    }

    /// Returns the status code and the body.
    async fn send(&self, request: &str, headers: &str) -> (u16, String) {
        let mut stream = self.world.net.connect(&self.address).await.unwrap();
        let request = format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    async fn get(&self, path: &str) -> (u16, String) {
        self.send(&format!("GET {path}"), "Host: localhost:1").await
    }
}

#[virtual_time]
#[test]
async fn text_of_users_is_escaped() {
    let (code, page) = Fixture::start(Access::default()).await.get("/content").await;
    assert_eq!(code, 200);
    assert!(!page.contains("<script"), "{page}");
    assert!(page.matches("&lt;script&gt;&quot;").count() >= 10, "{page}");
}

#[virtual_time]
#[test]
async fn foreign_hosts_and_changes_are_refused() {
    let hosts = vec!["dash.example".to_owned()];
    let dashboard = Fixture::start(Access { hosts, ..Access::default() }).await;
    for host in ["localhost", "127.0.0.1:80", "[::1]:80", "Dash.Example.:1"] {
        assert_eq!(dashboard.send("GET /", &format!("Host: {host}")).await.0, 200, "{host}");
    }
    for header in ["Host: evil.example", "Host: localhost.evil.example", "Host: a b", "Accept: *"] {
        assert_eq!(dashboard.send("GET /metrics", header).await.0, 421, "{header}");
    }
    for method in ["POST", "PUT", "DELETE"] {
        assert_eq!(dashboard.send(&format!("{method} /"), "Host: localhost").await.0, 405);
    }
}

#[virtual_time]
#[test]
async fn every_path_needs_the_password() {
    let password = Some("open:sesame:12".to_owned());
    let dashboard = Fixture::start(Access { password, ..Access::default() }).await;
    for path in ["/", "/metrics", "/targets/block-11/metrics", "/jobs/1/logs", "/missing"] {
        assert_eq!(dashboard.get(path).await.0, 401, "{path}");
    }
    // The encodings of `u:open:sesame:12` and `u:open:sesame:1`.
    for (encoded, code) in
        [("dTpvcGVuOnNlc2FtZToxMg==", 200), ("dTpvcGVuOnNlc2FtZTox", 401), ("?", 401)]
    {
        let headers = format!("Host: localhost\r\nAuthorization: Basic {encoded}");
        assert_eq!(dashboard.send("GET /", &headers).await.0, code, "{encoded}");
    }
}

#[virtual_time]
#[test]
async fn only_metrics_and_probes_are_open_without_the_secret() {
    let access = Access::default().with_secret(b"seed", &"127.0.0.1:1".parse().unwrap());
    let secret = access.secret.clone().unwrap();
    let dashboard = Fixture::start(access).await;
    for path in ["/", "/content", "/overview.json", "/jobs/1/logs", &format!("/{}/", &secret[1..])]
    {
        assert_eq!(dashboard.get(path).await.0, 403, "{path}");
    }
    for path in ["/", "/content", "/overview.json", "/targets", "/metrics"] {
        assert_eq!(dashboard.get(&format!("/{secret}{path}")).await.0, 200, "{path}");
    }
    for path in ["/metrics", "/livez", "/health", "/targets", "/targets/block-11/metrics"] {
        let (code, text) = dashboard.get(path).await;
        assert!(code != 403 && !text.contains(&secret), "{path}: {code}");
    }
    let metrics = dashboard.get("/metrics").await.1;
    assert!(metrics.contains("plumeria_quota_used_bytes{quota=\"main:7\"}"), "{metrics}");
    assert!(!dashboard.get("/health").await.1.contains("script"));
}

#[test]
fn reachable_address_needs_tls_and_a_password() {
    let with = |password: &str| Access { password: Some(password.to_owned()), ..Access::default() };
    let [local, wildcard] = ["[::1]:1", "0.0.0.0:1"].map(|text| text.parse::<Address>().unwrap());
    assert_eq!(Access::default().check(&local), Ok(()));
    assert!(with("long enough password").check(&wildcard).unwrap_err().contains("--tls-cert"));
    assert!(with("short").check(&local).unwrap_err().contains("at least 12"));
}

#[virtual_time]
#[test]
async fn targets_are_distinct_and_outlast_an_outage() {
    let dashboard = Fixture::start(Access::default()).await;
    let (_, listed) = dashboard.get("/targets").await;
    let targets: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
    let mut codes = Vec::new();
    for target in &targets {
        assert_eq!(target["targets"][0], "localhost:1");
        codes.push(dashboard.get(target["labels"]["__metrics_path__"].as_str().unwrap()).await.0);
    }
    // The cluster, the server, the live mount and the dead one.
    assert_eq!(codes, [200, 200, 200, 503]);
    assert_eq!(dashboard.get("/targets/block-11/livez").await.0, 200);
    assert_eq!(dashboard.get("/targets/block-11/readyz").await, (503, "no lease\n".to_owned()));

    *dashboard.source.0.lock() = ClusterState { is_leaderless: true, ..ClusterState::default() };
    dashboard.world.clock.sleep(std::time::Duration::from_millis(600)).await;
    assert_eq!(dashboard.get("/health").await.0, 503);
    assert_eq!(dashboard.get("/targets").await.1, listed);
}
