//! Hand-written configuration files with a `[tls]` table: every role on loopback TCP.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    process::{Command, Stdio},
};

use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::World;

use crate::{
    harness::{Cluster, assert_rejected, describe, eventually, make_private, plumeria, program},
    timers::{DEADLINE, lease},
};

const CLUSTER: ClusterId = ClusterId(0x715);
const SERVER: &[Grant] =
    &[Grant::Coordinator(NodeId(1)), Grant::Block(NodeId(11)), Grant::Worker(NodeId(21))];

struct SecureCluster {
    cluster: Cluster,
    ca: TestCa,
    /// The addresses of the coordinator, the block server and the worker.
    addresses: [String; 3],
}

impl SecureCluster {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let ca = TestCa::new(&runtime.block_on(async { World::real() }), CLUSTER);
        // No other test uses this loopback address, so the ports stay free.
        let host = Ipv4Addr::new(127, 0, 71, 5);
        let addresses = launcher::free_ports(host).unwrap().map(|port| format!("{host}:{port}"));
        Self { cluster: Cluster::new(), ca, addresses }
    }

    /// The client table for the credentials in directory `node`, or for plain TCP.
    fn client_table(&self, node: Option<&str>) -> String {
        let [coordinator, _, worker] = &self.addresses;
        let tls = node.map(|node| format!("tls = {{ dir = {:?} }}", self.cluster.text(node)));
        format!(
            "cluster = \"{CLUSTER}\"\nlease = \"{:?}\"\n\
             coordinators = [{{ node = 1, address = \"{coordinator}\" }}]\n\
             workers = [{{ node = 21, address = \"{worker}\" }}]\n{}\n",
            lease(),
            tls.unwrap_or_default()
        )
    }

    /// Issues a certificate, and returns the path of a client file that uses it.
    fn client(&self, name: &str, node: u64, grants: &[Grant]) -> String {
        self.ca.write(&self.cluster.path(name), node, grants);
        self.write(name, &self.client_table(Some(name)))
    }

    fn write(&self, name: &str, text: &str) -> String {
        self.cluster.launcher.configure(name, text).unwrap().display().to_string()
    }

    fn role_file(&self, name: &str, dir_key: &str, settings: &str) -> String {
        let (dir, client) = (self.cluster.text(name), self.client_table(Some("server")));
        self.write(name, &format!("{dir_key} = {dir:?}\n{settings}\n[client]\n{client}"))
    }

    fn start(&mut self) {
        self.ca.write(&self.cluster.path("server"), 1, SERVER);
        make_private(&self.cluster.path("server"));
        let listen = format!("node = 11\nlisten = \"{}\"", self.addresses[1]);
        for (role, dir_key, settings) in [
            ("coordinator", "dir", "node = 1\nreplicas = 1\nservers = [11]"),
            ("block", "dir", listen.as_str()),
            ("worker", "scratch", "node = 21"),
        ] {
            self.role_file(role, dir_key, settings);
            let mut command = self.cluster.launcher.role_command(role, role);
            self.cluster.launcher.start(role, command.args(["--timeout", "60s"])).unwrap();
        }
    }
}

fn http_get(url: &str) -> std::io::Result<String> {
    let (address, path) = url.split_once('/').unwrap_or((url, ""));
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.write_all(format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn mounts_commands_and_jobs_use_tls() {
    let mut secure = SecureCluster::new();
    secure.start();
    let cluster = &secure.cluster;
    let user = secure.client("user", 2, &[Grant::Mount, Grant::Jobs(None)]);
    let (mnt, mnt2) = (cluster.text("mnt"), cluster.text("mnt2"));
    for mountpoint in [&mnt, &mnt2] {
        cluster.run(&["mount", &user, mountpoint, "--detach", "--timeout", "60s"]);
    }
    let text = "one two two\n".repeat(100_000);
    fs::write(cluster.path("mnt/in"), &text).unwrap();
    let mut open = fs::File::open(cluster.path("mnt2/in")).unwrap();
    open.lock().unwrap();
    // A busy machine may exceed the limit on the pause.
    eventually(|| {
        let output = plumeria(&["reload", &mnt2]);
        output.status.success().then_some(()).ok_or_else(|| describe(&output))
    });
    assert!(std::io::read_to_string(&mut open).unwrap() == text);
    assert!(fs::File::open(cluster.path("mnt/in")).unwrap().try_lock().is_err());
    drop(open);
    eventually(|| {
        let status = cluster.json(&["status", &user]).remove(0);
        let registered = status["registered"].to_string().contains(&secure.addresses[2]);
        registered.then_some(()).ok_or_else(|| status.to_string())
    });

    // The job waits for a file, so that its status page can be fetched over plain HTTP meanwhile.
    let gate = std::env::temp_dir().join(cluster.launcher.root().file_name().unwrap());
    let mapper = format!("sh -c 'until [ -e {} ]; do sleep 0.1; done; wc -w'", gate.display());
    let mut job = Command::new(program());
    job.args(["mr", "streaming", "--page", "0", "-mapper", &mapper]);
    job.args(["-input", &format!("{mnt}/in"), "-output", &format!("{mnt}/out")]);
    let mut job = job.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(job.stdout.take().unwrap()).lines().map(Result::unwrap);
    let url = lines.find_map(|line| Some(line.strip_prefix("status page: http://")?.to_owned()));
    let page = http_get(&url.unwrap());
    fs::write(&gate, "").unwrap();
    let summary: Vec<_> = lines.collect();
    fs::remove_file(&gate).unwrap();
    assert!(job.wait().unwrap().success(), "{summary:?}");
    assert!(page.unwrap().starts_with("HTTP/1.1 200"));
    assert_eq!(fs::read_to_string(cluster.path("mnt2/out/part-00000")).unwrap().trim(), "300000");

    let plain = secure.write("plain", &secure.client_table(None));
    let output = plumeria(&["sessions", &plain, "--timeout", "5s"]);
    assert!(describe(&output).contains("requires TLS"), "{}", describe(&output));
    for mountpoint in [&mnt, &mnt2] {
        cluster.run(&["umount", mountpoint]);
    }

    // The running coordinator presents a replaced certificate, here one without its role.
    secure.ca.write(&cluster.path("server"), 1, &[Grant::Monitor]);
    eventually(|| {
        let output = describe(&plumeria(&["raft", "status", &user, "--timeout", "2s"]));
        output.contains("lacks the role coordinator").then_some(()).ok_or(output)
    });
}

#[test]
fn unusable_credentials_are_explained_at_start() {
    let secure = SecureCluster::new();
    let mnt = secure.cluster.text("mnt");
    let monitor = secure.client("monitor", 3, &[Grant::Monitor]);
    assert_rejected(&["mount", &monitor, &mnt], 2, "the role mount or mount-ro");

    let text = fs::read_to_string(&monitor).unwrap();
    let other = secure.write("other", &text.replace(&CLUSTER.to_string(), &"f".repeat(32)));
    assert_rejected(&["status", &other], 2, "check `tls.dir` and `cluster`");
    let mode = secure.write("mode", &text.replace("tls = {", "tls = { mode = \"on\","));
    assert_rejected(&["status", &mode], 2, "expected accept, prefer or require");
    fs::remove_file(secure.cluster.path("monitor/node.key")).unwrap();
    assert_rejected(&["status", &monitor], 2, "monitor/node.key");

    secure.ca.write(&secure.cluster.path("server"), 1, SERVER);
    let block = secure.role_file("block", "dir", "node = 12\nlisten = \"127.0.0.1:0\"");
    assert_rejected(&["block", "--config", &block], 2, "the role block:12");

    // This machine does not have the address, so binding fails once the exposure check has passed.
    let block = secure.role_file("block", "dir", "node = 11\nlisten = \"192.0.2.1:7000\"");
    assert_rejected(&["block", "--config", &block], 1, "cannot listen on");
    let text = fs::read_to_string(&block).unwrap();
    let block = secure.write("block", &text.replace("tls = {", "tls = { mode = \"prefer\","));
    assert_rejected(&["block", "--config", &block], 2, "--exposure insecure");
}
