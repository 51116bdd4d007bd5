//! No command removes or overwrites a file that is not its own.

use crate::{
    harness::Cluster,
    shell::{Background, sh, wait_until},
};

/// Defines `refused REASON COMMAND...` and `intact FILE...`.
const PRELUDE: &str = r#"
refused() {
    if timeout $DEADLINE "${@:2}" >said 2>&1 || ! grep -q "$1" said; then cat said; return 1; fi
}
intact() { for file; do [ "$(cat "$file")" = precious ] || { echo "lost $file"; return 1; }; done; }
"#;

fn check(cluster: &Cluster, script: &str) {
    sh(cluster, &format!("{PRELUDE}{script}"));
}

#[test]
fn sockets_logs_and_pid_files_replace_no_file() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    check(
        &cluster,
        r#"$P volume create data disk --size 8MiB
        echo precious >image
        refused 'not a socket' $P volume export data disk --listen unix:image
        refused 'not a socket' $P dashboard data --listen unix:image
        mkdir etc; cp data/run/client.toml etc
        echo precious | tee etc/mount-mnt2.pid etc/mount-mnt2-2.log etc/mount-mnt2-3.log.1
        $P mount etc/client.toml mnt2 --detach; test -s etc/mount-mnt2-4.pid; $P umount mnt2
        intact image etc/mount-mnt2.pid etc/mount-mnt2-2.log etc/mount-mnt2-3.log.1"#,
    );
    let mut export = Background::start(&cluster, "exec $P volume export data disk >serving");
    wait_until("the export", || cluster.path("serving").metadata().is_ok_and(|it| it.len() > 0));
    sh(&cluster, &format!("mv image disk.sock; kill {}", export.pid()));
    assert!(export.succeeds());
    check(&cluster, "intact disk.sock");
}

#[test]
fn only_logs_are_rotated() {
    check(
        &Cluster::new(),
        r#"echo a >in; echo precious | tee notes other.1
        for log in notes other own own; do
            PLUMERIA_LOG=info PLUMERIA_LOG_FILE=$log PLUMERIA_LOG_MAX_SIZE=1 \
                $P mr streaming --local -input in -output out -mapper false 2>&1 || true
        done
        head -1 notes >first; intact first other.1
        grep -q 'not rotated' notes; test ! -e notes.1
        test -s own.1; test "$(wc -l <own)" = 1"#,
    );
}

#[test]
fn named_directories_keep_their_files() {
    check(
        &Cluster::new(),
        r#"$P manpages man; $P manpages man; echo precious >man/plumeria-mount.1
        refused 'not a generated page' $P manpages man
        mkdir -p project/run; echo precious >project/run/client.toml
        refused 'neither empty' $P dev project mnt
        intact man/plumeria-mount.1 project/run/client.toml"#,
    );
}

#[test]
fn block_server_formats_over_no_file() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    check(
        &cluster,
        r#"$P stop data
        for name in lock clean map scrub journal.0; do
            rm -rf data/block-* data/coordinator-*
            mkdir data/block-11; echo precious >data/block-11/$name
            refused 'would overwrite' $P dev data mnt --no-dashboard
            intact data/block-11/$name
        done"#,
    );
}

#[test]
fn replaced_certificates_and_keys_are_kept() {
    check(
        &Cluster::new(),
        r#"mkdir tls; echo precious | tee tls/ca.pem tls/ca.key tls/node.pem
        id=--cluster-id=0123456789abcdef0123456789abcdef
        for ca in one two; do
            $P cert create-ca $ca $id
            $P cert issue $ca tls $id --node 1 --grants coordinator:1
        done
        intact tls/ca.pem.old tls/ca.key.old tls/node.pem.old
        cmp one/ca.key tls/ca.key.old.2; cmp one/ca.pem tls/ca.pem.old.2; cmp two/ca.key tls/ca.key"#,
    );
}
