# shellcheck shell=bash
# Runs before the text of a command, in which `protocol/streaming/shell.rs` has inserted calls of these functions.
# There is no pipefail, so a condition sees the status that it sees in any shell.
set -o errexit -o errtrace
shopt -s inherit_errexit
plumeria_marker=${plumeria_failure:?}
plumeria_status=0
# The text was written for this machine's sh, whose echo may expand backslashes.
if [[ ${plumeria_echo:-} && $(sh -c 'echo "\t"') == $'\t' ]]; then shopt -s xpg_echo; fi
unset plumeria_strict plumeria_failure plumeria_echo

# Fails the attempt, even from a subshell whose status nobody reads. A trap in the main shell could run while that
# is starting a pipe, and would wait for it forever.
plumeria_fail() {
    echo "a stage of the command failed with exit code $1" >&2
    : >"$plumeria_marker" || true
    kill -s KILL "$$" 2>/dev/null || true
    exit "$1"
}
# After SIGPIPE, errexit passes the status on to the check of the stage.
trap 'plumeria_status=$?
[[ $- != *e* || $BASHPID == "$$" || $plumeria_status == 141 ]] || plumeria_fail "$plumeria_status"' ERR

# Only for a stage that has failed: the test writes a byte if the next stage still reads.
plumeria_is_unread() { ! (trap '' PIPE; echo) 2>/dev/null; }

# Checks the status $1 of a stage that no condition can see.
plumeria_stage() { [[ $1 == 0 ]] || { [[ $1 == 141 ]] && plumeria_is_unread; } || plumeria_fail "$1"; }

# Runs Python, which turns SIGPIPE into an error, as such a stage.
plumeria_python_stage() {
    local status=0
    "$@" || status=$?
    if [[ $status == 1 || $status == 120 ]] && plumeria_is_unread; then status=0; fi
    return "$status"
}

# Runs a grep as such a stage.
plumeria_grep_stage() { "$@" || { local status=$?; return $((status == 1 ? 0 : status)); }; }

# Runs any other grep. It is a success that nothing has matched, unless a condition sees the status.
plumeria_grep() {
    local - status=0
    "$@" || status=$?
    [[ $status == 1 && $- == *e* ]] || return "$status"
    set +e
    # In a condition, bash ignores errexit.
    (trap - ERR; set -e; false; true)
    return $((!$?))
}
