//! Tokens, manual renewal, forced removal, and a cluster on IPv6 with the operator's own CA.

use std::{fs, net::TcpListener, process::Command};

use super::machines::{Machines, write_synced};
use crate::{
    harness::{assert_rejected, describe, eventually, plumeria, program},
    shell::sh,
};

#[test]
fn containers_without_fuse_join_with_an_unlimited_token() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let a = cluster.text("a");
    let create = |uses| ["token", "create", a.as_str(), "--roles", "mount", "--uses", uses];
    assert_rejected(&create("3001"), 2, "or unlimited");
    let created = cluster.one(&create("unlimited"));
    assert_eq!(created["unlimited"], true);

    let join = |name: &str, flags: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", r#"mount -t tmpfs none /dev && exec "$@""#, "-"]);
        command.arg(program()).args(["join", &cluster.text(name)]).args(flags);
        command.arg(created["token"].as_str().unwrap()).output().unwrap()
    };
    let refused = describe(&join("first", &[]));
    assert!(refused.contains("pass --skip-fuse-check"), "{refused}");
    for name in ["first", "second", "first"] {
        let joined = join(name, &["--skip-fuse-check"]);
        assert!(joined.status.success(), "{}", describe(&joined));
    }
    let listed = describe(&cluster.run(&["token", "ls", &a]));
    assert!(listed.contains("2 of unlimited"), "{listed}");
}

#[test]
fn tokens_are_revoked_and_a_mounted_client_is_removed_by_force() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let (a, client) = (cluster.text("a"), cluster.text("client"));
    let tokens = || cluster.one(&["token", "ls", &a])["tokens"].as_array().unwrap().clone();

    let revoked = cluster.token("a", "admin", 1);
    let id = tokens()[0]["id"].as_str().unwrap().to_owned();
    cluster.run(&["token", "revoke", &a, &id]);
    assert_rejected(&["token", "revoke", &a, &revoked], 1, "there is no token");
    assert_rejected(&["join", &client, &revoked], 1, "revoked");

    // As Windows editors save a file.
    let file = cluster.text("token.txt");
    fs::write(&file, format!("\u{feff}{}\r\n", cluster.token("a", "mount", 2))).unwrap();
    cluster.run(&["join", &client, "--token-file", &file, "--name", "client"]);
    let listed = tokens();
    assert_eq!((listed.len(), &listed[0]["used"], &listed[0]["uses"]), (1, &1.into(), &2.into()));

    cluster.run(&["mount", &client, &cluster.text("mnt"), "--detach"]);
    let certificate = || fs::read(cluster.path("client/tls/node.pem")).unwrap();
    let before = certificate();
    cluster.run(&["cert", "renew", &client]);
    assert_ne!(certificate(), before);
    write_synced(&cluster.path("mnt/kept"), "kept").unwrap();

    cluster.run(&["node", "remove", &a, "client", "--force"]);
    eventually(|| match write_synced(&cluster.path("mnt/late"), "x") {
        Ok(()) => Err("the removed client still writes".to_owned()),
        Err(_) => Ok(()),
    });
    let renewal = plumeria(&["cert", "renew", &client]);
    assert!(describe(&renewal).contains("revoked"), "{}", describe(&renewal));
    cluster.run(&["mount", &a, &cluster.text("mnt2"), "--detach", "--timeout", "2m"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt2/kept")).unwrap(), "kept");
    cluster.run(&["umount", &cluster.text("mnt2")]);
}

#[test]
fn token_limits_a_node_to_its_volumes() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    assert_rejected(&["volume", "clone", &cluster.text("a"), "main", "early"], 1, "mount it once");
    sh(
        &cluster,
        "for name in own shared; do $P volume create a $name; done
        $P token create a --roles mount --volume own,shared:ro | $P join client - --name client
        mkdir -p mnt mnt2; $P mount client mnt --detach; echo kept >mnt/file; $P umount mnt
        $P mount client mnt --volume shared -o ro --detach; $P umount mnt
        $P mount a mnt --volume own --detach; grep kept mnt/file; $P umount mnt",
    );
    let (client, mnt) = (cluster.text("client"), cluster.text("mnt"));
    assert_rejected(&["mount", &client, &mnt, "--volume", "shared"], 1, "does not allow changing");
    assert_rejected(&["mount", &client, &mnt, "--volume", "main"], 1, "may not use volume main");
    assert_rejected(&["volume", "clone", &client, "own", "more"], 1, "may not manage");
}

/// An RSA root and an intermediate CA that OpenSSL makes.
const MAKE_CA: &str = r"
request() { openssl req -x509 -nodes -days 2 -keyout $1.key -out $1.pem -subj /O=Example/CN=$1 ${*:2}; }
request root -newkey rsa:2048
request ca -newkey rsa:2048 -CA root.pem -CAkey root.key \
    -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign
cat ca.pem root.pem >chain.pem
";

#[test]
fn job_binary_runs_over_ipv6_with_lock_shards_and_a_foreign_ca() {
    let mut cluster = Machines::new();
    sh(&cluster, MAKE_CA);
    let host = TcpListener::bind("[::1]:0").map_or_else(|_| cluster.host(1), |_| "::1".into());
    let (a, b, port) = (cluster.text("a"), cluster.text("b"), cluster.port());
    let (chain, key) = (cluster.text("chain.pem"), cluster.text("ca.key"));
    let flags = ["--replicas", "2", "--lock-shards", "2", "--ca-cert", &chain, "--ca-key", &key];
    let init = ["init", &a, "--name", "a", "--advertise", &host, "--port", &port, "--no-worker"];
    cluster.run(&[&init[..], &flags].concat());
    cluster.start("a");
    let token = cluster.token("a", "coordinator,block", 1);
    let port = (port.parse::<u16>().unwrap() + 5).to_string();
    cluster.run(&["join", &b, &token, "--name", "b", "--advertise", &host, "--port", &port]);
    cluster.start("b");
    cluster.wait_for_states("b", &["up", "up"]);

    let client = cluster.text("client");
    cluster.run(&["join", &client, &cluster.token("b", "mount,jobs", 1), "--name", "client"]);
    cluster.run(&["mount", &client, &cluster.text("mnt"), "--detach"]);
    let visit = "site 10.0.0.1 - - [10/Oct/2000:13:55:36 +0000] \"GET / HTTP/1.0\" 200 1\n";
    fs::write(cluster.path("mnt/log"), visit.repeat(3)).unwrap();
    cluster.run(&["locks", "move", &a, "0", "1"]);
    let mut job = crate::examples::example("visits");
    job.args(["run", "--reduces", "1"]).args([cluster.path("mnt/log"), cluster.path("mnt/out")]);
    let output = job.output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));

    cluster.run(&["mount", &b, &cluster.text("mnt2"), "--detach"]);
    let result = fs::read_to_string(cluster.path("mnt2/out/part-00000")).unwrap();
    assert!(result.starts_with("site") && result.ends_with("\t3\n"), "{result}");
    for mountpoint in ["mnt", "mnt2"] {
        cluster.run(&["umount", &cluster.text(mountpoint)]);
    }
}
