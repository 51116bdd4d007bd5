//! Rights after another mount has changed them. The cases are in `calls/rights.py`.

use crate::{
    harness::Cluster,
    linux_calls::{cases, mounted_twice, run_case},
    shell::{Background, sh},
};

cases!("rights":
    first_calls_match_a_local_directory,
    checks_by_name_follow_a_new_owner,
    only_supported_namespaces_are_accepted,
);

#[test]
fn first_calls_of_hidden_callers_match_a_local_directory() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let _daemon = Background::mount_in_pid_namespace(&cluster);
    let arguments = [&cluster.text("mnt"), &cluster.text("mnt2"), "hidden"];
    run_case("rights", "first_calls_match_a_local_directory", &arguments);
    sh(&cluster, "$P umount mnt2");
}

#[test]
fn old_owner_is_refused_after_a_reload() {
    let script = r#"chmod 755 .; touch mnt/file; chown 1001 mnt/file mnt
        stat mnt2 > /dev/null; exec 3< mnt2/file
        chown 1002 mnt/file mnt
        $P reload mnt2 3<&-
        for it in 3 '"mnt2"'; do
            fails_with 'not permitted' python3 -c "import os; os.setuid(1001); os.chmod($it, 0o777)"
        done"#;
    sh(&mounted_twice(), script);
}
