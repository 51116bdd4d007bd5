//! What all commands share: the default cluster, and the messages for a newcomer's mistakes.

use crate::{
    harness::Cluster,
    shell::{in_namespace, sh},
    undelete::PRELUDE,
};

fn run(script: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    sh(&cluster, &format!("unset PLUMERIA_CLUSTER; {PRELUDE}{script}"));
}

#[test]
fn working_directory_names_the_cluster_and_the_volume() {
    run(r#"
        $P volume create data other; $P mount data mnt2 --volume other --detach; mkdir mnt2/dir
        cd mnt2/dir; $P snapshot create monday; $P status >$top/said; $P fsck; $P server list
        refused 'can destroy data' $P snapshot rm monday
        refused '<NAME>' $P snapshot create $top/mnt
        [ "$(ls ../.snapshots)" = monday ]; fails_with 'No such file' ls $top/mnt/.snapshots
        $P snapshot rm . monday; fails_with 'No such file' ls ../.snapshots
        cd $top; refused 'other mounts' $P stop mnt; $P umount mnt2 >said; [ $(wc -l <said) = 1 ]
        cd mnt; $P stop; cd $top; refused 'is not running' $P sessions data"#);
}

#[test]
fn stopped_cluster_is_reported_with_its_start_command() {
    run(r#"
        echo kept >mnt/file; $P umount mnt >said; start="plumeria dev $top/data $top/mnt --detach"
        grep -qF "stops with this mount; \`$start\`" said
        flock -w 60 data/lock true
        # The timeout is longer than the test may take.
        for line in status health fsck 'snapshot ls' 'mr ls'; do
            refused "start it with .$start" $P --timeout 1h $line $top/data
        done
        refused 'is not running' $P --timeout 1h mount data mnt2 --detach
        code=0; $P --timeout 1h status data --json >said || code=$?; [ $code = 3 ]
        grep -q '"coordinators"' said; grep -q 'is not running' said
        $P fsck data --repair; $P ${start#plumeria }; [ $(cat mnt/file) = kept ]"#);
}

#[test]
fn status_fits_one_screen() {
    run(r#"
        for n in $(seq 7); do mkdir m$n; $P mount data m$n --detach -o cache=16MiB; done
        $P status data | tee said >&2; [ $(wc -l <said) -le 20 ]
        grep -q '^block servers: 3 of 3 up$' said; grep -q 'and 2 more' said
        $P status data --details >said; grep -q incarnation said; [ $(grep -c "live .*$top/m" said) = 8 ]
        for n in $(seq 7); do $P umount m$n; done"#);
}

#[test]
fn messages_name_the_mistake() {
    run(r#"
        echo a >mnt/a; echo b >mnt/b
        refused 'the last argument is the output' $P mr run wordcount mnt/a mnt/b
        refused 'failed 4 times' $P mr streaming -input mnt/a -output mnt/out -mapper missing.py
        [ $(grep -c WARN error) = 0 ]
        refused 'with sudo' as 1001 status mnt
        refused 'server ls' $P disk ls data; refused 'inside a mount' $P disk ls mnt
        PLUMERIA_CLUSTER=/no/node refused /no/node $P node set --port 1
        PLUMERIA_CLUSTER=/no/node refused /no/node $P run
        PLUMERIA_CLUSTER= $P mr run wordcount mnt/a mnt/counts
        $P fsck data >said; [ $(grep -c 'needs recovery' said) = 0 ]"#);
}

#[test]
fn job_creates_the_parents_of_its_output() {
    run(r#"
        echo word >mnt/in; $P mr run wordcount mnt/in mnt/a/b/out; grep -q word mnt/a/b/out/part-*
        $P mr streaming -input mnt/in -output c/d/out -mapper cat --local; grep -q word c/d/out/part-*
        ln -s nowhere mnt/link; refused 'cannot find' $P mr run wordcount mnt/in mnt/link/x/out
        refused 'cannot find' $P mr run wordcount mnt/x/y/in mnt/out"#);
}

#[test]
fn job_refuses_the_paths_of_another_cluster() {
    run(r#"
        $P dev other mnt2 --detach --no-dashboard; echo mine >mnt/in; echo theirs >mnt2/in
        PLUMERIA_CLUSTER=other refused 'another cluster' $P mr run wordcount mnt/in mnt/out
        mv data/run/client.toml data/run/moved.toml
        refused 'another cluster' $P mr streaming -input mnt/in -output mnt/out -mapper cat --cluster other
        $P mr run wordcount mnt/in mnt/out --cluster data/run/moved.toml; grep -q mine mnt/out/part-*
        mv data/run/moved.toml data/run/client.toml; [ ! -e mnt2/out ]; $P stop other"#);
}

#[test]
fn namespace_with_a_node_of_another_cluster_gives_removals_no_default() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    let script = r"
        unset PLUMERIA_CLUSTER; mount -t tmpfs none /var/lib
        $P init /var/lib/plumeria --advertise 127.0.0.1 --replicas 1 --disk $top/disk; cd mnt
        for line in 'disk rm 101' 'disk replace 101' 'node rm 1' 'node revoke 1'; do
            refused 'another cluster than this machine' $P --timeout 10s $line
        done";
    sh(&cluster, in_namespace(&cluster, &format!("{PRELUDE}{script}")));
}
