# shellcheck shell=bash
# Each mapper prints one line, so the output has a line for each task.
mkdir in
for number in $(seq 100 299); do printf '%s' "$number" >"in/$number"; done
streaming -input in -mapper 'wc -l'
says '200 small files take a task each; -inputformat CombineTextInputFormat'
combined() { streaming -input in -inputformat CombineTextInputFormat "$@"; }
combined -mapper 'wc -l'
[ "$(awk '{ sum += $1 } END { print NR <= 2, sum }' out/part-*)" = '1 200' ]
[ ! -s stderr ]
# No one file name describes the input.
combined -mapper 'printenv mapreduce_map_input_file' && fail 'the mapper has a file name'
says ' files from '
cat >picky.awk <<'END'
$1 == 105 { exit 1 }
{ print "reporter:counter:SkippingTaskCounters,MapProcessedRecords,1" >"/dev/stderr" }
END
combined -mapper 'awk -f picky.awk' && fail 'the bad record passes'
says 'in/105, record 5'
# Hadoop's own name of the class passes the offsets.
streaming -input in/10[01] -inputformat org.apache.hadoop.mapred.lib.CombineTextInputFormat -mapper cat
printf '0\t100\n0\t101\n' >expected
output_is expected
