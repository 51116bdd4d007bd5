//! Rights after another mount has changed them. The cases are in `calls/rights.py`.

use crate::{
    harness::Cluster,
    linux_calls::{cases, mounted_twice, run_case, run_case_as_hidden_caller},
    shell::{in_namespace, sh},
};

cases!("rights":
    first_calls_match_a_local_directory,
    checks_by_name_follow_a_new_owner,
    checks_that_never_reach_the_daemon_follow_a_new_owner,
    root_of_a_user_namespace_loses_a_file_that_leaves_it,
    only_supported_namespaces_are_accepted,
);

#[test]
fn first_calls_of_hidden_callers_match_a_local_directory() {
    run_case_as_hidden_caller("rights", "first_calls_match_a_local_directory", false);
}

#[test]
fn hidden_old_owner_wins_no_race_with_a_stat() {
    for is_privileged in [false, true] {
        run_case_as_hidden_caller("rights", "old_owner_wins_no_race", is_privileged);
    }
}

#[test]
fn own_calls_of_the_daemon_leave_watchers_working() {
    run_case_as_hidden_caller("rights", "watcher_of_the_root_survives_a_chown", false);
}

#[test]
fn own_call_cannot_keep_a_killed_daemon_connected() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second().to_string();
    let arguments = [cluster.text("mnt"), cluster.text("mnt2"), daemon];
    run_case("rights", "own_call_holds_no_descriptor_of_the_daemon", &arguments);
}

#[test]
fn doctor_names_the_capabilities_that_a_daemon_lacks() {
    let cluster = mounted_twice();
    let script = r#"warnings() { { $P doctor data --json || true; } | { grep -o 'give the daemon [^"]*' || true; }; }
        warnings; $P umount mnt2 >&2
        setpriv --bounding-set -dac_read_search,-dac_override,-fowner $P mount data mnt2 --detach >&2
        warnings"#;
    assert_eq!(sh(&cluster, script), "give the daemon CAP_DAC_READ_SEARCH and CAP_FOWNER");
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

#[test]
fn namespace_overlay_keeps_the_mtime_of_a_directory_that_was_given_away() {
    let cluster = mounted_twice();
    let script = r#"chmod 755 .; mkdir -p lower/dir merged mnt2/{upper/dir,work}
        touch lower/dir/file; chown 1001 lower/dir/file mnt2/upper/dir
        chown 1002 mnt/upper/dir; touch -d @5 mnt/upper/dir
        mount -t overlay overlay -o lowerdir=lower,upperdir=mnt2/upper,workdir=mnt2/work merged
        setpriv --reuid 1001 sh -c 'echo new >> merged/dir/file'
        umount merged; stat -c %Y mnt/upper/dir"#;
    assert_eq!(sh(&cluster, in_namespace(&cluster, script)), "5");
}
