# shellcheck shell=bash
# Each mapper prints the number of its rows, so the output has a line for each task.
count() { streaming -reducer NONE -mapper "awk 'END { print NR - $1 }'" "${@:2}"; }
has() { [ "$(awk '{ sum += $1 } END { print sum, NR }' out/part-*)" = "$1 $2" ] || fail "$3: $(cat out/part-*)"; }
rows() { seq "$1" | sed 's/$/,Oslo/'; }

{ echo n,city; rows 1000; } >large.CSV
count 1 -input large.CSV -D dfs.blocksize=5k
has 1000 1 'a table without a format'
says 'large.CSV, which may have a header; -inputformat CsvInputFormat'
count 0 -input large.CSV -D dfs.blocksize=5k -inputformat TextInputFormat
has 1001 2 'a table as text'

{ echo Sales,; cat large.CSV; } >title.csv
count 2 -input title.csv -D dfs.blocksize=5k -inputformat CsvInputFormat
has 1000 1 'a padded title'
count 2 -input title.csv -D dfs.blocksize=5k -inputformat CsvInputFormat -D plumeria.csv.header.records=2
has 1000 2 'two leading records'

mkdir small bare
for number in $(seq 10); do
    { echo n,city; rows 3; } >"small/a$number.csv"
    { printf '\xef\xbb\xbfm,city\r\n'; rows 2; } | gzip >"small/b$number.csv.gz"
    rows 2 >"bare/$number.csv"
done
combined() { count "$@" -inputformat CombineTextInputFormat; }
combined 1 -input small
has 50 2 'two kinds of header'
combined 0 -input bare
has 20 10 'equal rows that are no header'
combined 0 -input bare -D plumeria.csv.header.records=0
has 20 1 'no headers'
streaming -input small/a1.csv small/b1.csv.gz small/a2.csv -inputformat CombineTextInputFormat -mapper 'head -c 1' -reducer NONE
[ "$(cat out/part-* | xargs)" = 'n m n' ] || fail 'the order of the inputs has changed'

rows 1000 | tr '\n' '\r' >old-mac
count 0 -input old-mac -D dfs.blocksize=5k
has 1000 1 'lines that end with CR'
