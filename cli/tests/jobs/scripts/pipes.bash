# shellcheck shell=bash
# Each command runs under both shells. The columns: whether `sh` warns, and whether `strict` fails.
seq 100000 >in
run_under() {
    streaming -input in -D dfs.blocksize=300k -D mapreduce.map.maxattempts=1 -D "plumeria.shell=$1" -mapper "$2"
}
while read -r warns fails command; do
    run_under true "$command" || fail "sh fails $command"
    [ "$(grep -c plumeria.shell=strict stderr)" = "$warns" ] || fail "warnings for $command"
    code=0
    run_under strict "$command" || code=$?
    [ "$code" = "$fails" ] || fail "strict gives $code for $command"
    ! grep -Eq 'plumeria_(strict|check|shell|failed)' stderr || fail "the message about $command shows the prelude"
done <<'END'
0 0 cat | cut -c 1
0 0 yes | head -n 1
1 1 false | cat
1 1 false | yes | head -n 1
1 1 false | cat; echo later
1 1 grep nothing | cut -c 1
1 0 grep nothing | cut -c 1 || true
1 0 first=$(yes | head -n 1); echo "$first"
1 1 (false | cat) | cat
1 1 f() { false | cat; }; f; echo later
1 1 trap 'echo bye' EXIT; if true; then false | cat; fi
1 1 echo "$(false | cat)"
1 1 { false | cat; } & wait
END
# SIGPIPE changes neither a condition nor what runs next.
printf 'right\t\n' >expected
while read -r command; do
    streaming -input in -D plumeria.shell=strict -mapper "$command" || fail "strict fails $command"
    output_is expected "$command"
done <<'END'
sort | grep -q 1 && echo right || echo wrong
if sort | grep -q 1; then echo right; else echo wrong; fi
top() { sort | head -n 1; }; top >/dev/null; echo right
END
# Bash goes on after a pipe that is a condition.
run_under strict 'false | cat >tmp && cat tmp; rm tmp'
says 'a program inside a pipe failed'
# Where strict cannot check a pipe, the job says so.
run_under strict 'sh -c "false | cat"'
says 'cannot check a pipe in a nested shell'
run_under strict 'cat <(false | cat)' && fail 'a failure in a process substitution passes'
run_under strict 'kill -PIPE $$' && fail 'SIGPIPE of the last stage passes'
streaming -input in -reducer 'sh -c "false | cat"'
says 'a program inside a pipe failed 1 time'
