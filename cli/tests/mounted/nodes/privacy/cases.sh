# shellcheck shell=bash
# The cases of `privacy.rs`. The node `a` is running, and `$host` is a free loopback address.
: "${host:?}"

# No command line has the marker, since every user can read those.
marker=PRIVATE$RANDOM$RANDOM

as() { setpriv --reuid="$1" --regid="$1" --clear-groups "${@:2}"; }
# The descriptor gets past the permissions of the build directory.
plumeria_as() { as "$1" /proc/self/fd/9 "${@:2}" 9<"$P"; }
has_marker() { grep -af <(echo "$marker") >/dev/null; }

plant_marker() {
    # The log takes only the first slow operations.
    mkdir -m 700 mnt/logged
    : >"mnt/logged/$marker"
    install -d -o 1001 -g 1001 mnt/alice mnt/alice/{private,closed} alice
    install -d -o 1002 -g 1002 mnt/bob bob
    for file in mnt/alice/{private,closed}/"$marker" mnt/alice/narrowed alice/shipped; do
        echo "$marker" >"$file"
    done
    chown -R 1001:1001 mnt/alice alice
    chmod 700 mnt/alice/private
    chmod 600 alice/shipped
    "$P" snapshot create a named
    "$P" snapshot schedule a --hourly 2 --now
    as 1002 cat mnt/.snapshots/named/alice/narrowed | has_marker
    as 1001 chmod 700 mnt/alice/closed
    as 1001 chmod 600 mnt/alice/narrowed
    # The kernel still has the name.
    fails_with 'Permission denied' as 1002 cat mnt/.snapshots/named/alice/narrowed
    as 1001 cat mnt/.snapshots/named/alice/narrowed | has_marker
}

use_every_feature() {
    mkdir "mnt/alice/private/$marker.d"
    "$P" quota set mnt/alice/private/*.d --inodes 1
    "$P" usage mnt >/dev/null
    "$P" doctor a --bundle bundle.tar.gz >/dev/null || true
    "$P" backup init repository --key-file key >/dev/null
    "$P" backup create a repository --key-file key >/dev/null
    echo "webhook = 'http://$host:1/$marker'" >a/notify.toml
    fails_with webhook "$P" notify test a

    "$P" dashboard a --listen "$host:9470" >dashboard.out &
    "$P" s3 serve a --listen "$host:9000" &
    for user in 1001 1002; do
        "$P" s3 key create a --user "$user:$user" >"key$user"
    done
    await python3 web.py GET "http://$host:9000/" key1001
    echo "$marker" | python3 web.py PUT "http://$host:9000/alice/object" key1001 private
    await grep -q '^dashboard' dashboard.out
    chmod 600 dashboard.out key1001

    local job=(mr streaming -input mnt/alice/private/'*[0-9]' -reducer NONE -file alice/shipped)
    job+=(-D mapreduce.map.maxattempts=1 -D plumeria.shell=true)
    if plumeria_as 1001 "${job[@]}" -output mnt/alice/failed -mapper 'cat >&2; false' 2>/dev/null; then false; fi
    mkdir -m 777 signals
    local pause="pwd >$PWD/signals/directory; until test -e $PWD/signals/go; do sleep 0.1; done"
    plumeria_as 1001 "${job[@]}" -output mnt/alice/running -mapper "cat >&2; $pause" --page 0 >page.out 2>/dev/null &
    running=$!
    await test -s signals/directory
    chmod 600 page.out
}

# Prints all that a user can read, apart from the node's commands.
search() {
    local user=$1 task id
    task=$(cat signals/directory)
    as "$user" find . mnt/.snapshots "$task" "$task/../.." -printf '%p %l\n'
    as "$user" grep -rahD skip '' . mnt/.snapshots "$task"/ "$task"/shipped "$task"/../../{files,logs}/
    as "$user" sh -c 'cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ /proc/net/unix /proc/self/mountinfo'
    as "$user" getfattr -n system.plumeria.state --only-values mnt
    for id in $(plumeria_as "$user" mr ls mnt --json | job_ids) $(plumeria_as "$user" mr history mnt --json | job_ids); do
        plumeria_as "$user" mr status mnt "$id" --json
        plumeria_as "$user" mr logs mnt "$id"
    done
    plumeria_as "$user" usage mnt --depth 9
    plumeria_as "$user" versions mnt --deleted
    plumeria_as "$user" doctor mnt --timeout 1s
    plumeria_as "$user" undelete mnt/alice/narrowed --snapshot named --to "bob/copy$user"
    as "$user" cat "bob/copy$user"
}

job_ids() { grep -o '"job":"[0-9a-f]*' | cut -c 8-; }

# Prints what the ports give without their secrets, and what the jobs of user 1002 find.
search_services() {
    local path page
    for path in '' content overview.json metrics health targets; do
        python3 web.py GET "http://$host:9470/$path"
    done
    page=$(grep -o 'http://[^/]*/' page.out)
    for path in '' view.json logs; do
        python3 web.py GET "$page$path"
    done
    for path in alice alice/object alice/narrowed 'alice?uploads='; do
        python3 web.py GET "http://$host:9000/$path" key1002
    done
    for path in narrowed closed; do
        plumeria_as 1002 mr streaming -input "mnt/.snapshots/named/alice/$path" -output "mnt/bob/$path" -reducer NONE
    done
    echo >mnt/bob/in
    plumeria_as 1002 mr streaming -input mnt/bob/in -output mnt/bob/out -reducer NONE -D plumeria.shell=true \
        -mapper "id -u; cat $(cat signals/directory)/shipped /proc/[0-9]*/environ || true"
    cat mnt/bob/*/part*
}

second_user_finds_no_marker() {
    trap 'jobs -p | xargs -r kill 2>/dev/null || true' EXIT
    "$P" mount a mnt --detach -o log_slow=1ns
    plant_marker
    use_every_feature
    local found
    found=$(set +eE; trap - ERR; { search 1002; search_services; } 2>&1 | tr -d '\0')
    if grep -af <(echo "$marker") <<<"$found" >&2; then false; fi
    grep -q ^2100001002 mnt/bob/out/part-00000
    # The same places have the marker for those who may see it.
    plumeria_as 1001 mr history mnt --json | has_marker
    python3 web.py GET "$(sed -n 's/^dashboard: //p' dashboard.out)overview.json" >overview
    has_marker <overview
    python3 web.py GET "$(grep -o 'http://.*' page.out)view.json" | grep /alice/running
    python3 web.py GET "$(grep -o 'http://.*' page.out)logs" | grep 'plumeria mr logs'
    python3 web.py GET "http://$host:9000/alice/object" key1001 | has_marker
    has_marker <a/mount-mnt.log
    has_marker <"$(cat signals/directory)/shipped"
    touch signals/go
    wait "$running"
}

nothing_runs_setuid_unless_the_mount_allows_it() {
    "$P" mount a mnt --detach
    "$P" mount a mnt2 --detach -o suid,dev
    install -m 4755 /usr/bin/id mnt/id
    mknod -m 666 mnt/zero c 1 5
    "$P" snapshot create a old
    test "$(as 1002 mnt/id -u)" = 1002
    test "$(as 1002 mnt/.snapshots/old/id -u)" = 1002
    fails_with 'Permission denied' head -c 1 mnt/zero
    "$P" reload mnt2
    "$P" mount a mnt2 -o remount,ro
    test "$(as 1002 mnt2/id -u)" = 0
    head -c 1 mnt2/zero >/dev/null
    fails_with 'Permission denied' as 1002 mnt2/.snapshots/old/id -u
    test "$(stat -c %a mnt2/.snapshots/old/id)" = 4755
    "$P" mount a mnt2 -o remount,nosuid
    "$P" reload mnt2
    test "$(as 1002 mnt2/id -u)" = 1002
}

right_ends_with_its_volume() {
    "$P" volume create a scratch
    "$P" token create a --roles mount --volume scratch >token.txt
    "$P" volume delete a scratch
    fails_with 'by token' "$P" volume create a scratch
    "$P" join b --token-file token.txt --name team
    fails_with 'by node team:' "$P" volume create a scratch
    fails_with 'by node team:' "$P" volume clone a main scratch
    "$P" volume create a scratch --keep-rights
    "$P" volume delete a scratch
    "$P" node revoke a team
    "$P" volume create a scratch
    if "$P" mount b mnt --detach --timeout 5s; then exit 1; fi
}

open_history_is_closed_when_a_worker_starts() {
    "$P" mount a mnt --detach
    mkdir -p mnt/.plumeria/jobs/over
    echo "$marker" >mnt/.plumeria/jobs/over/status
    "$P" snapshot create a old
    as 1002 cat mnt/.snapshots/old/.plumeria/jobs/over/status | has_marker
    pkill -f "worker --config $PWD/a/"
    await fails_with 'Permission denied' as 1002 ls mnt/.plumeria/jobs
    rm mnt/.plumeria/jobs/over/status
    fails_with 'Permission denied' as 1002 cat mnt/.snapshots/old/.plumeria/jobs/over/status
}
