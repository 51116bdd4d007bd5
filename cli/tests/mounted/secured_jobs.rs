//! Jobs on a worker with TLS: the task user, the submitter's permissions, and certificates that
//! limit the user. The tests need root.

use std::{fs, net::TcpListener, time::Duration};

use wire::{ClusterId, tls::testing::TestCa};
use world::World;

use crate::{
    harness::Cluster,
    shell::{Background, sh, wait_until},
};

/// `job` submits as user 1234 with the certificate of that user.
const PRELUDE: &str = r#"
trap 'echo "FAILED: $BASH_COMMAND"; cat said worker.log' ERR; set -E
as_user() { setpriv --reuid 1234 --regid 1234 --groups 500,501 "$@"; }
submit=(mr streaming --cluster client.toml -D plumeria.shell=true -D mapreduce.map.maxattempts=1
    -D mapreduce.output.textoutputformat.separator=)
# The user may be unable to search the directories above the program.
job() { rm -rf mnt/home/out; as_user /proc/self/fd/9 "${submit[@]}" -output mnt/home/out "$@" 9<"$P" >said 2>&1; }
refused() { local text=$1; shift; if job "$@"; then false; fi; grep -q -- "$text" said; }
# A program that runs until the test lets it end.
pause="touch $PWD/sync/started; until test -e $PWD/sync/go; do sleep 0.1; done; cat"
"#;

fn check(cluster: &Cluster, script: &str) {
    sh(cluster, &format!("{PRELUDE}{script}"));
}

/// Starts a cluster whose only worker has TLS. The other servers use Unix sockets.
fn start(cluster: &Cluster) -> Background {
    cluster.start(&[]);
    let client = fs::read_to_string(cluster.path("data/run/client.toml")).unwrap();
    let mut client: toml::Table = toml::from_str(&client).unwrap();
    let id = u128::from_str_radix(client["cluster"].as_str().unwrap(), 16).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let ca = TestCa::new(&World::real(), ClusterId(id));
        for (name, node, grant) in
            [("tls-worker", 31, "worker:31"), ("tls-user", 32, "jobs:1234:1234:500")]
        {
            fs::create_dir(cluster.path(name)).unwrap();
            ca.write(&cluster.path(name), node, &[grant.parse().unwrap()]);
        }
    });
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let scratch = cluster.text("scratch");
    client.extend(toml::toml! { workers = [{ node = 31, address = (address.clone()) }] });
    let mut with_tls = |name: &str| {
        client.extend(toml::toml! { tls = { dir = (cluster.text(name)) } });
        client.clone()
    };
    fs::write(cluster.path("client.toml"), with_tls("tls-user").to_string()).unwrap();
    let mut worker = toml::toml! { node = 31 scratch = scratch };
    worker.insert("client".to_owned(), with_tls("tls-worker").into());
    fs::write(cluster.path("worker.toml"), worker.to_string()).unwrap();
    check(
        cluster,
        r#"
# The workers of `dev` become unreachable.
find data/run -type s -name 'w*' -delete
chmod 755 . tls-worker; chmod 711 data data/run; find data/run -type s -exec chmod 666 {} +
chown -R 1234 tls-user; mkdir -m 777 sync; mkdir mnt/home; chown 1234:1234 mnt/home; seq 3 >mnt/in
chmod 644 tls-worker/node.key
if timeout $DEADLINE $P worker --config worker.toml 2>said; then false; fi
grep -q 'private key\|node.key' said
chmod 600 tls-worker/node.key
"#,
    );
    let script = "echo $$ >pid; SECRET=1 exec $P worker --config worker.toml 2>worker.log";
    let worker = Background::start(cluster, script);
    let address = address.parse().unwrap();
    let is_listening = || std::net::TcpStream::connect_timeout(&address, Duration::from_secs(1));
    wait_until("the worker", || is_listening().is_ok());
    worker
}

#[test]
fn jobs_have_the_rights_of_their_submitter() {
    let cluster = Cluster::new();
    let _worker = start(&cluster);
    tasks_are_unprivileged(&cluster);
    permissions_are_the_submitters(&cluster);
    failover_keeps_the_user(&cluster);
}

fn tasks_are_unprivileged(cluster: &Cluster) {
    check(
        cluster,
        r#"
cp /usr/bin/id setuid-id; chmod 4755 setuid-id; tar -cf tools.tar setuid-id
cat >report.sh <<END
#!/bin/sh -e
id -u; id -G; $PWD/setuid-id -u; tools/setuid-id -u; stat -c %u tools/setuid-id
awk '/^(CapEff|CapPrm|NoNewPrivs)/ { print \$2 + 0 }' /proc/self/status; echo "secret \$SECRET"
for path in $PWD/tls-worker/node.key $PWD/scratch/maps $PWD/scratch/lock ../../logs /proc/$(cat pid)/environ; do
    if head -c 1 \$path >/dev/null 2>&1 || ls \$path/ >/dev/null 2>&1; then echo "read \$path"; fi
done
echo log >/dev/stderr; touch own; echo side >\$mapreduce_task_output_dir/side
END
job -input mnt/in -reducer NONE -file report.sh -archives tools.tar#tools -mapper report.sh
uid=2100001234
printf '%s\n' $uid $uid $uid $uid $uid 0 0 1 'secret ' | diff - mnt/home/out/part-00000
test "$(stat -c %u:%g mnt/home/out mnt/home/out/{_SUCCESS,part-00000,side} | uniq)" = 1234:1234
# The worker does not follow the links of a task or of an archive.
refused 'only regular files' -input mnt/in \
    -mapper "ln -s $PWD/tls-worker/node.key \$mapreduce_task_output_dir/key"
python3 -c 'import os, zipfile
with zipfile.ZipFile("link.zip", "w") as archive:
    link = zipfile.ZipInfo("dir"); link.external_attr = 0o120777 << 16
    archive.writestr(link, os.getcwd()); archive.writestr("dir/escaped", "")'
refused unpacking -input mnt/in -archives link.zip
test ! -e escaped
"#,
    );
}

fn permissions_are_the_submitters(cluster: &Cluster) {
    check(
        cluster,
        r#"
if $P "${submit[@]}" -input mnt/in -output mnt/by-root >said 2>&1; then false; fi
grep -q 'does not allow jobs as user 0' said; test ! -e mnt/by-root
# Group 500 is in the certificate, and group 501 is not.
for name in 500 501 acl; do install -m 640 mnt/in mnt/$name; done; chgrp 500 mnt/500; chgrp 501 mnt/501
refused 'read permission' -input mnt/501
refused 'read permission' -input mnt/acl
python3 -c 'import os, struct
entries = [(1, 6, -1), (2, 4, 1234), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
os.setxattr("mnt/acl", "system.posix_acl_access", acl)'
job -input mnt/500 mnt/acl; sort mnt/in mnt/in | diff - mnt/home/out/part-00000
# The worker checks the directories above the second file after they have been closed.
mkdir mnt/dir; cp mnt/in mnt/dir/1; cp mnt/in mnt/dir/2
refused 'permission denied' -input mnt/dir -mapper "$pause" &
await test -e sync/started; chmod 700 mnt/dir; touch sync/go; wait $!; rm sync/*
# A hard link in the output does not let the job truncate another user's file.
job -input mnt/in -mapper "$pause" &
await test -e sync/started; ln mnt/501 mnt/home/out/_SUCCESS; touch sync/go; wait $!; rm sync/*
cmp mnt/in mnt/501; test "$(stat -c %u:%s mnt/home/out/_SUCCESS)" = 1234:0
"#,
    );
}

fn failover_keeps_the_user(cluster: &Cluster) {
    check(
        cluster,
        r#"
rm -r mnt/home/out
setpriv --reuid 1234 --regid 1234 --groups 500 /proc/self/fd/9 "${submit[@]}" -input mnt/500 \
    -output mnt/home/out -mapper "$pause" 9<"$P" >said 2>&1 &
await test -e sync/started; kill -9 $!; touch sync/go
await test -e mnt/home/out/_SUCCESS
cmp mnt/in mnt/home/out/part-00000
test "$(stat -c %u mnt/home/out/{_SUCCESS,part-00000} | uniq)" = 1234
"#,
    );
}
