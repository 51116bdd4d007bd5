//! A path on the command line means the file that it names on this machine.

use crate::{
    linux_calls::mounted_twice,
    shell::{in_namespace, sh},
};

/// Runs `script` with the volume's `/team` bound to `home`. The root has files of the same names.
fn with_bind_mount(script: &str) -> String {
    let cluster = mounted_twice();
    let setup = r#"
        refused() { if "${@:2}" 2> error; then return 1; fi; cat error >&2; grep -q "$1" error; }
        count() { $P mr run wordcount "$@" >&2 && cut -f 1 "${@: -1}"/part-* | sort | xargs; }
        quotas() { $P quota ls data --json | { grep -o '"/[^"]*"' || [ $? = 1 ]; } | xargs; }
        mkdir -p home mnt/team/dir mnt/dir
        echo mine > mnt/team/in; echo other > mnt/in
        mount --bind mnt/team home"#;
    sh(&cluster, in_namespace(&cluster, &format!("{setup}\n{script}")))
}

#[test]
fn namespace_jobs_use_the_bound_directory() {
    let script = "count home/in home/a
        count mnt/in home/in mnt2/b
        (cd home; $P mr streaming -input hdfs:///in -output c -mapper cat >&2; cat c/part-* | xargs)";
    assert_eq!(with_bind_mount(script), "mine\nmine other\nother");
}

#[test]
fn namespace_links_in_job_input_count_from_the_bind_mount() {
    let script = "ln -s $PWD/home/in home/dir/link; count home/dir home/a
        ln -sf ../../in home/dir/link; refused outside count home/dir home/b
        ln -sf /in home/dir/link; refused outside count home/dir home/b";
    assert_eq!(with_bind_mount(script), "mine");
}

#[test]
fn namespace_quotas_follow_a_renamed_bind_mount() {
    let script = "$P quota set mnt/dir --inodes 9 >&2
        $P quota set home/dir --inodes 9 >&2; quotas
        $P quota rm home/dir >&2; quotas
        mv mnt2/team mnt2/moved; mkdir mnt2/team
        $P quota set home --inodes 9 >&2; quotas";
    assert_eq!(with_bind_mount(script), "/dir /team/dir\n/dir\n/dir /moved");
}

#[test]
fn namespace_covered_and_moved_files_are_not_used() {
    let script = "mount -t tmpfs none mnt/dir
        refused 'not inside' $P quota set mnt/dir --inodes 9
        touch file; mount --bind mnt/team/in file
        refused 'single file' count file mnt/out
        top=$PWD; cd mnt/team; mv $top/mnt2/team $top/mnt2/moved; mkdir $top/mnt2/team
        $P quota set . --inodes 9 >&2 || true
        cd $top; quotas";
    assert_ne!(with_bind_mount(script), "/team");
}

#[test]
fn namespace_jobs_read_no_covered_files() {
    let script = "echo covered > home/dir/file; mount -t tmpfs none home/dir
        mkdir home/links; ln -s ../dir/file home/links/link
        for input in home 'home/d*/file' home/links; do
            refused 'is mounted there' count \"$input\" mnt/out
        done
        count home/in mnt/a; count mnt/team/dir home/b";
    assert_eq!(with_bind_mount(script), "mine\ncovered");
}
