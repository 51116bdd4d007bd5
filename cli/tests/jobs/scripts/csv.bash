# shellcheck shell=bash
# Python's csv module writes the tables, and reads them both in a pipe and as a job.
cat >write.py <<'END'
import csv, sys
delimiter, end, encoding = sys.argv[1], sys.argv[2].encode().decode("unicode_escape"), sys.argv[3]
with open("in.csv", "w", newline="", encoding=encoding) as file:
    rows = csv.writer(file, delimiter=delimiter, lineterminator=end)
    rows.writerow(["id", "note", "city"])
    notes = ["plain", "two\nlines", 'a "quote"\r\nid,note,city', "", "\u00e9;,\t"]
    rows.writerows([number, notes[number % 5], "Oslo"] for number in range(3000))
END
cat >map.py <<'END'
import csv, io, sys
text = io.TextIOWrapper(sys.stdin.buffer, encoding=sys.argv[2], newline="")
for row in csv.DictReader(text, delimiter=sys.argv[1]):
    print(ascii(row), end="\t\n")
END
rows() { streaming -D dfs.blocksize=20k -reducer NONE -inputformat CsvInputFormat "$@"; }
parts() { find out -name 'part-*' | wc -l; }
while read -r delimiter end encoding is_split; do
    python write.py "$delimiter" "$end" "$encoding"
    python map.py "$delimiter" "$encoding" <in.csv >expected
    rows -input in.csv -mapper "/usr/bin/python3 map.py '$delimiter' utf-8"
    output_is expected "$delimiter $end $encoding"
    grep -q '^3000 records read, 3000 written in 1 file' stdout
    [ $(($(parts) > 1)) = "$is_split" ]
    [ ! -s stderr ]
done <<'END'
; \r\n utf-8-sig 1
, \r\n utf-16 0
, \n utf-8 1
END
gzip -1 -k in.csv
rows -D dfs.blocksize=1k -input in.csv.gz -mapper '/usr/bin/python3 map.py , utf-8'
output_is expected gzip

# A skipped row is left out whole, and the header never is.
cat >picky.py <<'END'
import csv, sys
done = "reporter:counter:SkippingTaskCounters,MapProcessedRecords,"
print(done + "0", file=sys.stderr)
for row in csv.DictReader(sys.stdin):
    print(int(row["n"]))
    print(done + "1", file=sys.stderr)
END
printf 'n,note\nbad,"a\nb"\n2,c\n' >bad.csv
rows -input bad.csv -mapper '/usr/bin/python3 picky.py' -D mapreduce.map.skip.maxrecords=1
printf '2\n' >expected
output_is expected
