//! Rights after another mount has changed them. The cases are in `calls/rights.py`.

use crate::{
    harness::Cluster,
    linux_calls::{cases, mounted_twice, run_case},
    shell::{Background, in_namespace, sh},
};

cases!("rights":
    first_calls_match_a_local_directory,
    checks_by_name_follow_a_new_owner,
    root_of_a_user_namespace_loses_a_file_that_leaves_it,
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

#[test]
fn namespace_overlay_replaces_its_whiteouts_in_a_sticky_directory() {
    let cluster = mounted_twice();
    let script = r#"chmod 755 .; mkdir lower merged mnt2/{upper,work}; chmod 1777 mnt2/upper
        touch lower/file mnt2/upper/gone; chown 1001 lower/file; rm mnt/upper/gone
        mount -t overlay overlay -o lowerdir=lower,upperdir=mnt2/upper,workdir=mnt2/work merged
        setpriv --reuid 1001 sh -ec 'cd merged; mv file old; mv old file; rm file; echo new > file'
        grep -qx new mnt/upper/file; umount merged"#;
    sh(&cluster, in_namespace(&cluster, script));
}
