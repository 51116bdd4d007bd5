# shellcheck shell=bash
# Runs before a strict command whose pipes cannot be rewritten. Under pipefail, a SIGPIPE would change the
# result of a condition. So traps check each pipe instead: before the next command, and at every end.
unset plumeria_strict
set -o errexit -o functrace
shopt -s inherit_errexit 2>/dev/null || true

# Takes the statuses of a pipe's stages. The last one is the pipe's own, which errexit covers.
plumeria_check() {
    while (($# > 1)); do
        if [[ $1 != 0 && $1 != 141 ]]; then
            # Often nothing asks for the status of a subshell, as in echo "$(a | b)".
            ((BASHPID == $$)) || kill -s USR1 $$
            exit "$1"
        fi
        shift
    done
    # A subshell does not inherit this trap.
    if [[ ${plumeria_shell:-} != "$BASHPID" ]]; then
        plumeria_shell=$BASHPID
        trap 'plumeria_check "${PIPESTATUS[@]}"' EXIT
    fi
}
trap 'echo "a program failed inside a pipe of a subshell" >&2; exit 1' USR1
trap 'plumeria_check "${PIPESTATUS[@]}"' DEBUG RETURN
