//! Grows a cluster from one machine to three, over TCP with host names, IPv6 and a wildcard.

use std::{
    fs,
    net::TcpListener,
    process::{Command, Stdio},
};

use serde_json::Value;

use super::processes::{Processes, column, is_healthy};
use crate::harness::{assert_rejected, describe, eventually, program};

const BY_NAME: &str = "listen = \"localhost:0\"";

fn server(status: &Value, node: u64) -> &Value {
    status["block_servers"].as_array().unwrap().iter().find(|row| row["node"] == node).unwrap()
}

fn has_problem(status: &Value, text: &str) -> bool {
    status["health"]["state"] == "degraded"
        && status["health"]["problems"].to_string().contains(text)
}

#[test]
fn one_machine_grows_into_a_cluster() {
    let mut processes = Processes::new();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    processes.seeds = vec![(1, format!("localhost:{port}"))];
    let client = processes.client("client.toml");
    let first = format!("node = 1\nlisten = \"127.0.0.1:{port}\"\nreplicas = 3\nservers = [11]");
    processes.start("c1", &format!("{first}\ndomain = \"first\""));
    processes.start("b11", &format!("node = 11\n{BY_NAME}"));
    processes.mount(&client);
    let (file, data) = (processes.cluster.path("mnt/file"), b"0123456789".repeat(400_000));
    fs::write(&file, &data).unwrap();
    fs::File::open(&file).unwrap().sync_all().unwrap();
    processes.await_status(&client, |status| has_problem(status, "and the cluster has 1"));

    let ipv6 = TcpListener::bind("[::1]:0").map_or("127.0.0.1:0", |_| "[::1]:0");
    for (node, listen, domain) in [("13", ipv6, "second"), ("14", "0.0.0.0:0", "third")] {
        processes.cluster.run(&["server", "add", &client, node, "--domain", domain]);
        processes.start(&format!("b{node}"), &format!("node = {node}\nlisten = {listen:?}"));
    }
    processes.await_status(&client, is_healthy);
    // A second disk of the first machine takes replicas only from the first disk.
    processes.cluster.run(&["server", "add", &client, "12", "--domain", "first"]);
    processes.start("b12", "node = 12\nlisten = \"127.0.0.1:0\"\nadvertise = \"localhost:0\"");
    let status = processes
        .await_status(&client, |status| is_healthy(status) && server(status, 12)["groups"] != 0);
    assert_eq!(server(&status, 11)["domain"], "first");
    assert!(server(&status, 12)["address"].as_str().unwrap().starts_with("localhost:"));
    assert!(!server(&status, 14)["address"].as_str().unwrap().starts_with("0.0.0.0"));

    processes.start("b-copy", &format!("node = 13\n{BY_NAME}"));
    workers_join_a_running_job(&mut processes, &client);
    processes.assert_refused("b-copy", "block server 13 is already running at");
    drain_is_cancelled_and_numbers_are_not_reused(&processes, &client);

    // The copies on the later machines are complete, and the dead worker is no longer listed.
    processes.unmount();
    processes.kill("b11");
    processes.await_status(&client, |status| has_problem(status, "block server 11 ("));
    let workers = |status: &Value| column(status, "registered", "node") == ["/workers/22"];
    processes.await_status(&client, workers);
    processes.mount(&client);
    assert!(fs::read(&file).unwrap() == data);
    processes.unmount();
}

fn drain_is_cancelled_and_numbers_are_not_reused(processes: &Processes, client: &str) {
    let cluster = &processes.cluster;
    cluster.run(&["server", "drain", client, "11", "--no-wait"]);
    processes.await_status(client, |status| server(status, 11)["state"] == "draining");
    cluster.run(&["server", "undrain", client, "11"]);
    processes.await_status(client, |status| server(status, 11)["state"] == "up");
    // Without the cancellation, too few servers would be left for this drain.
    cluster.run(&["server", "drain", client, "12", "--timeout", "60s"]);
    cluster.run(&["server", "remove", client, "12"]);
    processes.await_status(client, is_healthy);
    assert_rejected(&["server", "add", client, "12"], 1, "block server 12 was removed");
    assert_rejected(&["server", "add", client, "1"], 1, "the number of a coordinator");
    assert_rejected(&["server", "undrain", client, "99"], 1, "there is no block server 99");
}

fn workers_join_a_running_job(processes: &mut Processes, client: &str) {
    let [input, output, started] =
        ["mnt/in", "mnt/out", "started"].map(|name| processes.cluster.text(name));
    for dir in [&input, &started] {
        fs::create_dir(dir).unwrap();
    }
    for name in ["a", "b"] {
        fs::write(format!("{input}/{name}"), "line\n").unwrap();
    }
    assert_rejected(&["mr", "run", "wordcount", &input, &output], 1, "has no workers");
    processes.start("w21", &format!("node = 21\n{BY_NAME}"));
    let is_registered = |status: &Value, node: &str| {
        column(status, "registered", "node").contains(&format!("/workers/{node}").into())
    };
    processes.await_status(client, |status| is_registered(status, "21"));
    processes.start("w-copy", &format!("node = 21\n{BY_NAME}"));
    processes.assert_refused("w-copy", "worker 21 is already running at localhost:");

    // Each map waits for the other, and a worker has one slot.
    let mapper = format!(
        "mktemp -p {started} >&2; for i in $(seq 600); do \
         [ $(ls {started} | wc -l) -ge 2 ] && exec cat; sleep 0.1; done; exit 1"
    );
    let mut job = Command::new(program());
    job.args(["mr", "streaming", "-D", "plumeria.shell=true"]);
    job.args(["-D", "mapreduce.map.maxattempts=1"]);
    job.args(["-input", &input, "-output", &output, "-mapper", &mapper, "-reducer", "cat"]);
    let job = job.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually(|| {
        fs::read_dir(&started).unwrap().next().map(drop).ok_or_else(|| "no map runs".to_owned())
    });
    processes.start("w22", &format!("node = 22\n{BY_NAME}"));
    let job = job.wait_with_output().unwrap();
    assert!(job.status.success(), "{}", describe(&job));
    assert_eq!(fs::read_to_string(format!("{output}/part-00000")).unwrap().lines().count(), 2);
    processes.kill("w21");
}
