# shellcheck shell=bash
# Helpers for the tests of backups.

# A command that fails inside a function is named too.
set -E
export PLUMERIA_BACKUP_KEY_FILE=key XDG_STATE_HOME=$PWD/state

# Usage: fails CODE TEXT COMMAND...   Keeps the command's output in the file `said`.
fails() {
    local code=0
    timeout "$DEADLINE" "${@:3}" >said 2>&1 || code=$?
    if [ "$code" != "$1" ] || ! grep -q -- "$2" said; then
        echo "exit $code"
        cat said
        return 1
    fi
}

# Usage: field KEY   Prints a field of the JSON object on standard input.
field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }

# Usage: by_size FILES...   Lists the files, the largest first.
by_size() { ls -S "$@"; }
largest() { by_size "$@" | sed -n 1p; }

# Usage: alter FILE OFFSET
alter() { printf damage | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }

# Usage: rot FILES...   Alters the text `ROTTEN` wherever it is.
rot() {
    python3 - "$@" <<'END'
import sys
for path in sys.argv[1:]:
    with open(path, "r+b") as file:
        data, at = file.read(64 << 20), -1
        while (at := data.find(b"ROTTEN", at + 1)) >= 0:
            file.seek(at)
            file.write(b"X")
END
}
