# shellcheck shell=bash
# Helpers for the tests of events. `receivers.py` must be running; its file defines `$web` and `$smtp`.

await test -e receivers
# shellcheck source=/dev/null
. ./receivers
umask 022

# Usage: has TEXT FILE
has() { grep -qs -- "$1" "$2"; }

# Usage: settings DIR TEXT   Replaces `notify.toml`.
settings() {
    echo "$2" >"$1/notify.new"
    mv "$1/notify.new" "$1/notify.toml"
}

# Usage: logged DIR TEXT   Looks for an event.
logged() { $P events "$1" >history && has "$2" history; }
