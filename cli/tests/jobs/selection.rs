//! Which files and records a job reads, and what it reports about the others.

use crate::shell::bash;

#[test]
fn input_without_files_is_reported() {
    bash(
        r#"
        mkdir empty hidden full special
        echo a >hidden/_metadata; echo b >hidden/.data; echo c >full/data; mkfifo special/pipe
        copy full; [ ! -s stderr ]
        copy empty; says 'found 0 files to read in 1 of 1 inputs'; says /empty
        copy full hidden empty; says '2 of 3 inputs'; says 'skipped 2 hidden name(s)'; output_is full/data
        copy --json special; says 'skipped 1 pipe'
        streaming -input hidden; says 'skipped 2 hidden name(s)'
        if copy 'hidden/*'; then fail 'a pattern matched'; fi
        says '(0 files)'; says 'skipped 2 hidden name(s)'
        if copy "full/{data,$(seq -s , 40)}{,$(seq -s , 40)}"; then fail 'braces were cut short'; fi
        says combinations
        "#,
    );
}

#[test]
fn records_that_a_parser_skips_are_counted() {
    bash(
        r#"
        printf '%s\n' '- "GET /a HTTP/1.0" 200' one two three >log
        run urls log; says "skipped $(grep -vc GET log) line(s)"
        printf '%s\n' $'http://a/\tword' 'http://b/ word' word >documents
        run vectors documents; says "skipped $(grep -vc $'\t' documents) line(s)"
        head -n 1 log >clean; run urls clean; [ ! -s stderr ]
        "#,
    );
}

#[test]
fn any_file_name_can_be_given() {
    bash(
        r#"
        mkdir 'in[1]'; cd 'in[1]'
        # These names match the others if those are taken as patterns or lists.
        for name in report2.txt a b ax; do echo wrong >$name; done
        names=('report[2024].txt' 'a,b' '{a,b}' 'a b' $'caf\xe9' 'a?' '100%25' 'x:y' $'\xff,[a]')
        for name in "${names[@]}"; do
            echo "$name" >"$name"
            reads_as "$name" "$name"
            streaming -input "$name" -reducer NONE
            output_is "$name"
        done
        copy 'a?'; says 'would match 1 other'
        reads_as $'caf\xe9' $'*\xe9'
        for uri in "file://$PWD/a%20b" "file:$PWD/a b" "file://localhost$PWD/a%20b"; do
            reads_as 'a b' "$uri"
        done
        reads_as $'caf\xe9' "file://$PWD/caf%E9"
        reads_as '100%25' "file://$PWD/100%25"
        streaming -input "file://$PWD/a,file://$PWD/b"; [ "$(wc -l <out/part-00000)" = 2 ]
        if copy s3://bucket/a; then fail 'read a remote URI'; fi; says s3://bucket/a
        if copy $'absent\xe9'; then fail 'read a missing file'; fi; says 'absent\xe9'
        plumeria mr run index --local --raw --reduces 1 $'caf\xe9' "file://$PWD/out%5B%E9]"
        [ "$(cat $'out[\xe9]/part-00000')" = $'caf\xe9\tcaf\xe9' ]
        "#,
    );
}

#[test]
fn nline_gives_each_map_its_lines_with_their_offsets() {
    bash(
        r#"
        nline() {
            streaming -inputformat org.apache.hadoop.mapred.lib.NLineInputFormat -mapper cat \
                -numReduceTasks 0 "$@"
        }
        # Compares the parts with the input as `grep -b` numbers it and `split` divides it.
        parts_are() {
            rm -rf expected; mkdir expected
            grep -b '' text | tr -d '\r' | tr : '\t' | split -l "$1" -d -a 5 - expected/part-
            diff -r -x _SUCCESS expected out
        }
        printf '\na\r\nbb\n\nccc\nd\ne' >text
        nline -input text; parts_are 1
        nline -input text -D mapreduce.input.lineinputformat.linespermap=3; parts_are 3
        iconv -t UTF-16 text | gzip >text.gz
        nline -input text.gz -D mapred.line.input.format.linespermap=2; parts_are 2
        # A split never spans files, and an empty file has none.
        mkdir in; seq 3 >in/a; touch in/b; seq 4 5 >in/c
        nline -input in -D mapred.line.input.format.linespermap=2 -D stream.map.input.ignoreKey=true
        [ "$(for part in out/part-*; do echo $(cat $part); done)" = $'1 2\n3\n4 5' ]
        if nline -input in -D mapred.line.input.format.linespermap=0; then fail 'ran 0 lines'; fi
        says linespermap=0
        "#,
    );
}
