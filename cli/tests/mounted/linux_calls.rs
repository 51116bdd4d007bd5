//! Linux-specific file calls. The cases are in `calls/linux_calls.py`.

use std::{ffi::OsStr, path, process::Command};

use crate::{
    harness::{Cluster, describe},
    shell::Background,
    timers,
};

/// A command that runs the Python script `calls/NAME.py`.
pub(crate) fn script(name: &str) -> Command {
    let directory = path::absolute("tests/mounted/calls").unwrap();
    let mut command = timers::command("python3");
    command.arg("-B").arg(directory.join(name).with_extension("py"));
    command
}

/// Runs one case of a script, which must pass.
pub(crate) fn run_case(name: &str, case: &str, arguments: &[impl AsRef<OsStr>]) {
    let output = script(name).arg(case).args(arguments).output().unwrap();
    assert!(output.status.success(), "{case}: {}", describe(&output));
}

/// A cluster that is mounted on `mnt` and `mnt2`.
pub(crate) fn mounted_twice() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    cluster
}

/// Runs a case on `mnt` and `mnt2`, whose daemon is in a container. A third argument is the id of that
/// daemon's parent.
pub(crate) fn run_case_as_hidden_caller(name: &str, case: &str, is_privileged: bool) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = Background::mount_in_container(&cluster, is_privileged);
    run_case(name, case, &[cluster.text("mnt"), cluster.text("mnt2"), daemon.pid().to_string()]);
    daemon.unmount(&cluster);
}

/// Defines one test for each named case of a script. Each runs on two mounts of a new cluster.
macro_rules! cases {
    ($script:literal: $($case:ident),* $(,)?) => {$(
        #[test]
        fn $case() {
            let cluster = $crate::linux_calls::mounted_twice();
            let mounts = [cluster.path("mnt"), cluster.path("mnt2")];
            $crate::linux_calls::run_case($script, stringify!($case), &mounts);
        }
    )*};
}
pub(crate) use cases;

cases!("linux_calls":
    an_unnamed_file_can_be_linked,
    a_rename_leaves_a_whiteout,
    a_mount_is_the_upper_layer_of_an_overlay,
    file_handles_open_on_a_mount_that_never_saw_the_file,
    the_birth_time_stays,
    inode_flags_protect_files_and_directories,
    an_xattr_holds_64_kib,
    a_negative_seek_offset_is_enxio,
    times_before_1970_are_exact,
);
