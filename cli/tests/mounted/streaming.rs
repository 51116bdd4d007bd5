//! Hadoop Streaming jobs on a mounted cluster: `hdfs:` URIs, task variables, and input that changes.

use crate::{harness::Cluster, shell::sh};

#[test]
fn uris_and_task_variables_lead_into_the_mount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(
        &cluster,
        r#"
mkdir -p mnt/user jar; echo one >jar/cache.txt; echo two >jar/cache2.txt; echo three >mnt/user/file
(cd jar; python3 -m zipfile -c ../mnt/user/cachedir.jar *); tar -czf mnt/user/dir.tgz -C jar .
printf '%s\n' cachedir.jar/cache.txt tgzdir/cache2.txt alias file user/file >mnt/input.txt
$P mr streaming -archives hdfs://nn.example/user/cachedir.jar,hdfs://nn:8020/user/dir.tgz#tgzdir \
    -files hdfs://nn:8020/user/file#alias,hdfs:///user/file,hdfs:/user -D mapreduce.job.maps=1 \
    -D mapreduce.job.name=Experiment -input hdfs://nn/input.txt -output mnt/out \
    -mapper 'xargs cat' -reducer cat
cut -f1 mnt/out/part-00000 | diff - <(sort jar/* mnt/user/{file,file,file})
report='cmp "$mapreduce_map_input_file" - && test -d "$mapreduce_output_fileoutputformat_outputdir" &&
    echo side >"$mapreduce_task_output_dir/side" && echo "$mapreduce_map_input_file"'
$P mr streaming --cluster data -input hdfs:///input.txt -output hdfs:///paths -reducer NONE \
    -D plumeria.shell=true -mapper "$report"
test "$(cut -f1 mnt/paths/part-00000; cat mnt/paths/side)" = "$PWD/mnt/input.txt"$'\n'side
"#,
    );
}

#[test]
fn job_reads_one_state_of_its_input() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(
        &cluster,
        r#"
# The mapper has read more than the start of its input, and less than the whole, when it changes the file.
cat >change.sh <<'END'
read -r first; eval "$CHANGE"; wc -l
END
job() {
    yes "$(printf %0999d 5)" | head -n 30000 >mnt/in || true
    $P mr streaming -input mnt/in -output "mnt/$1" -reducer NONE -mapper 'sh change.sh' -cmdenv "CHANGE=$2" 2>&1
}
job appended "echo 1 >>$PWD/mnt/in"
test "$(cat mnt/appended/part-00000)" = 29999
overwrite="for at in 500000 29000000; do printf 6 | dd of=$PWD/mnt/in bs=1 seek=\$at conv=notrunc; done"
if job overwritten "$overwrite" >log; then exit 1; fi
grep -q '/in: the file was rewritten' log
test ! -e mnt/overwritten
"#,
    );
}
