//! The stand-in for `hadoop`, alone and with mrjob, which `scripts/testing/job-oracles` installs.

use std::fs;

use crate::{harness::Cluster, shell::sh, undelete::PRELUDE};

/// Counts words, and then how many words have each count. It fails on the word `poison`.
const JOB: &str = r#"
from mrjob.job import MRJob
from mrjob.step import MRStep

class Frequencies(MRJob):
    SORT_VALUES = True

    def words(self, _, line):
        for word in line.split():
            if word == "poison":
                raise ValueError("found the poison")
            self.increment_counter("text", "words")
            yield word, 1

    def add(self, key, counts):
        yield key, sum(counts)

    def invert(self, word, count):
        yield count, 1

    def steps(self):
        return [MRStep(mapper=self.words, combiner=self.add, reducer=self.add),
                MRStep(mapper=self.invert, reducer=self.add)]

if __name__ == "__main__":
    Frequencies.run()
"#;

fn run(script: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    fs::write(cluster.path("job.py"), JOB).unwrap();
    let setup = r#"root="mnt/it's, here"; mkdir "$root"; $P hadoop setup "$root" home
        export HADOOP_HOME=$top/home USER=user LOGNAME=user; fs() { home/bin/hadoop fs "$@"; }"#;
    sh(&cluster, &format!("{PRELUDE}{setup}\n{script}"));
}

#[test]
fn file_commands_work_below_the_root() {
    run(r#"
        mkdir -p tree/sub; echo one >tree/a; echo two >tree/sub/b
        fs -mkdir -p in; fs -put tree in; diff -r tree "$root/user/user/in/tree"
        refused 'File exists' fs -put tree/sub/b in/tree/a
        [ "$(fs -cat 'hdfs://host:1/user/*/in/tree/{a,c}')" = one ]
        fs -ls -R /user | grep -E '^-rw.* 4 [-0-9]{10} ..:.. /user/user/in/tree/sub/b$'
        [ "$(fs -du in)" = '8  /user/user/in/tree' ]
        refused '^ls: .*No such file' fs -ls 'in/x*'
        fs -touchz /../empty; [ -f "$root/empty" ]; refused 'not empty' fs -touchz in/tree/a
        fs -get in/tree/sub/b copy; cmp copy tree/sub/b
        refused 'root cannot' fs -rm -r hdfs:///; refused 'directory' fs -rm in
        fs -rm -R -f -skipTrash in missing; is_empty "$root/user/user"
        $P quota set "$root" --bytes 1MiB; head -c 9M /dev/urandom >large
        refused quota fs -put large /user/user; is_empty "$root/user/user"
        $P stop data; mkdir "$root"; refused 'inside a Plumeria mount' fs -touchz /lost"#);
}

#[test]
fn mrjob_runs_steps_and_reports_counters_and_failures() {
    // The test binary is somewhere below the target directory.
    let here = std::env::current_exe().unwrap();
    let mut places = here.ancestors().map(|directory| directory.join("oracles/jobs/bin"));
    let bin = places.find(|bin| bin.join("mrjob").exists());
    let bin = bin.expect("install mrjob with scripts/testing/job-oracles");
    let script = r#"
        job() { "$bin/python" job.py --no-conf --python-bin "$bin/python" --no-bootstrap-mrjob "$@"; }
        cp /usr/share/common-licenses/GPL-3 text; job text | sort >expected
        job -r hadoop text 2>said | sort >got || { cat said >&2; exit 1; }; diff expected got
        grep -q "words=$(wc -w <text)$" said; grep -q 'Running job: job_' said
        is_empty "$root/user/user/tmp/mrjob"
        echo poison >bad; refused 'Probable cause of failure' job -r hadoop bad
        sed -n '/Probable cause/,$p' error | grep 'ValueError: found the poison'"#;
    run(&format!("bin='{}'{script}", bin.display()));
}

#[test]
fn users_share_a_root() {
    run(r#"
        mkdir -m 1777 mnt/shared; cp $P program; ./program hadoop setup mnt/shared common
        for user in 5001 5002; do
            setpriv --reuid $user --regid $user --clear-groups common/bin/hadoop fs -mkdir -p hdfs:///user/$user/tmp
        done
        [ "$(stat -c %u mnt/shared/user/* | xargs)" = '5001 5002' ]"#);
}
