//! The verdict, the probes and the logs of a cluster that loses one server after another.

use serde_json::Value;

use super::processes::{Processes, is_healthy};
use crate::{
    harness::{describe, eventually, kill, plumeria},
    http,
};

fn keys(processes: &Processes, name: &str, more: &str) -> String {
    let (listen, http) = (processes.socket(name), processes.socket(&format!("{name}-http")));
    format!("node = {}\nlisten = {listen:?}\nhttp = {http:?}\n{more}", &name[1..])
}

fn start(processes: &mut Processes, names: &[&str]) {
    for name in names {
        let more = if name.starts_with('c') { "replicas = 3\nservers = [11, 12, 13]" } else { "" };
        processes.start(name, &keys(processes, name, more));
    }
}

fn await_probe(processes: &Processes, name: &str, path: &str, code: u16) -> String {
    http::await_code(&processes.socket(&format!("{name}-http")), path, code)
}

/// Waits until `plumeria health` exits with `code` and prints `text`.
fn await_health(client: &str, code: i32, text: &str) {
    eventually(|| {
        let output = plumeria(&["health", client]);
        let is_expected = output.status.code() == Some(code) && describe(&output).contains(text);
        if is_expected { Ok(()) } else { Err(describe(&output)) }
    });
}

fn await_log(processes: &Processes, names: &[&str], events: &[&str]) {
    eventually(|| {
        let logs: String = names.iter().map(|name| processes.log(name)).collect();
        assert!(!logs.contains('\x1b'), "{logs}");
        let missing = events.iter().find(|event| !logs.contains(*event));
        missing.map_or(Ok(()), |event| Err(format!("no {event:?} in {logs}")))
    });
}

fn cluster() -> (Processes, String) {
    let mut processes = Processes::new();
    processes.seeds = (1..=3).map(|node| (node, processes.socket(&format!("c{node}")))).collect();
    let client = processes.client("client.toml");
    (processes, client)
}

#[test]
fn real_time_verdict_and_probes_follow_failures() {
    let (mut processes, client) = cluster();
    start(&mut processes, &["b11"]);
    await_probe(&processes, "b11", "/livez", 200);
    assert_eq!(await_probe(&processes, "b11", "/readyz", 503), "starting\n");
    start(&mut processes, &["c1", "c2", "c3", "b12", "b13", "w21"]);
    for name in ["c1", "b11", "w21"] {
        await_probe(&processes, name, "/readyz", 200);
        assert!(await_probe(&processes, name, "/metrics", 200).contains("plumeria_build_info"));
    }
    await_health(&client, 0, "healthy: 3 coordinators, 3 block servers, 1 worker");

    processes.kill("b13");
    await_health(&client, 1, "placement groups lack 3 copies");
    let status = String::from_utf8(processes.cluster.run(&["status", &client]).stdout).unwrap();
    assert!(status.starts_with("degraded: block server "), "{status}");
    assert!(
        status.contains(&format!("server remove {client} 13")) && status.contains("capacity: "),
        "{status}"
    );

    for name in ["c2", "c3", "w21"] {
        processes.kill(name);
    }
    await_health(&client, 3, "unavailable: no majority: only 1 of 3");
    await_probe(&processes, "c1", "/readyz", 503);
    await_probe(&processes, "b11", "/readyz", 503);
    let output = plumeria(&["status", &client, "--timeout", "2s", "--json"]);
    assert_eq!(output.status.code(), Some(3), "{}", describe(&output));
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(status["error"].as_str().unwrap().contains("no majority"), "{status}");
    let problems = status["health"]["problems"].as_array().unwrap();
    let down = problems.iter().filter(|problem| problem["code"] == "server_down");
    let down = down.map(|problem| problem["summary"].as_str().unwrap().split(" (").next().unwrap());
    let expected = ["coordinator 2", "coordinator 3", "block server 13", "worker 21"];
    assert_eq!(down.collect::<Vec<_>>(), expected, "{status}");
}

#[test]
fn real_time_default_logs_have_the_events() {
    let (mut processes, client) = cluster();
    let coordinators = ["c1", "c2", "c3"];
    start(&mut processes, &["c1", "c2", "c3", "b11", "b12", "b13"]);
    processes.await_status(&client, is_healthy);
    processes.mount(&client);
    await_log(&processes, &["b11"], &["block server started"]);
    let events = ["coordinator started", "elected leader", "block server joined", "client joined"];
    await_log(&processes, &coordinators, &events);

    let second = processes.cluster.text("mnt2");
    let mount = ["mount", &client, &second, "--detach", "-o", "soft"];
    let mounted = processes.cluster.json(&mount).remove(0);
    kill(mounted["pid"].as_u64().unwrap() as u32);
    await_log(&processes, &coordinators, &["lease expired; ending", "dead client was recovered"]);
    await_log(&processes, &["mount-mnt"], &["mount started", "recovered a dead session"]);

    processes.kill("b13");
    await_log(&processes, &coordinators, &["its chains", "groups need repair"]);
    processes.run("b13");
    processes.await_status(&client, is_healthy);
    processes.unmount();
    await_log(&processes, &coordinators, &["repair finished", "client left"]);
}
