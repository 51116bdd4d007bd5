# shellcheck shell=bash
# No form of the command needs -file.
export PATH=/usr/bin:$PATH
echo '{"a": 1}' >in
cat >map.py <<'END'
#!/usr/bin/python3
import json, sys
for line in sys.stdin:
    print(json.loads(line)["a"])
END
printf '1\n' >expected
mkdir src
cp map.py src/other.py
for mapper in 'python3 map.py' map.py 'python3 -u src/other.py'; do
    streaming -input in -mapper "$mapper"
    output_is expected "$mapper"
done
streaming -input in -mapper './map.py | cat' -D plumeria.shell=strict
output_is expected
echo broken >>in
streaming -input in -mapper 'python3 map.py' -D mapreduce.map.skip.maxrecords=1 && fail 'broken JSON passes'
says 'map.py", line 4'
says 'print(json.loads(line)["a"])'
says JSONDecodeError
says 'no record can be skipped'
