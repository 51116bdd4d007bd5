# shellcheck shell=bash
# Runs before the text of a command, in which `protocol/streaming/shell.rs` has inserted calls of these functions.
# There is no pipefail, so a condition sees the status that it sees in any shell.
set -o errexit -o errtrace
shopt -s inherit_errexit
plumeria_marker=${plumeria_failure:?}
# The text was written for this machine's sh, whose echo may expand backslashes.
if [[ ${plumeria_echo:-} && $(sh -c 'echo "\t"') == $'\t' ]]; then shopt -s xpg_echo; fi
unset plumeria_strict plumeria_failure plumeria_echo

# Fails the attempt, even from a subshell whose status nobody reads, unless $1 is success or SIGPIPE.
# The worker finds the marker if the main shell has already ended.
plumeria_stage() {
    [[ $1 != 0 && $1 != 141 ]] || return 0
    if [[ ! -e $plumeria_marker ]]; then
        echo "$1" >"$plumeria_marker" || true
        echo "a stage of the command failed with exit code $1" >&2
    fi
    kill -s USR1 "$$" 2>/dev/null || true
    exit "$1"
}
trap 'plumeria_status=$(<"$plumeria_marker"); exit "${plumeria_status:-1}"' USR1
trap 'plumeria_status=$?; [[ $- != *e* || $BASHPID == "$$" ]] || plumeria_stage "$plumeria_status"' ERR

# Takes the status of a grep in a stage that no condition can see.
plumeria_grep_stage() { [[ $1 == 1 ]] || plumeria_stage "$1"; }

# Returns the status $1 of any other grep to a condition. Elsewhere, it is a success that nothing has matched.
plumeria_grep() {
    [[ $1 == 1 && $- == *e* ]] || return "$1"
    local -
    set +e
    # In a condition, bash ignores errexit.
    (trap - ERR; set -e; false; true)
    return $((!$?))
}

# Python turns SIGPIPE into an error. The write succeeds only if the next stage still reads, and the attempt then fails.
plumeria_python_stage() {
    if (($1 != 1 && $1 != 120)) || (trap '' PIPE; echo) 2>/dev/null; then plumeria_stage "$1"; fi
}
