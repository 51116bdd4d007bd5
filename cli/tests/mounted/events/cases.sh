# shellcheck shell=bash disable=SC2317
# The tests of `events.rs`, as functions of the same names. `helpers.sh` runs before this file.

# A command that fails inside a function is named too.
set -E
: "${web:?}" "${smtp:?}"

history_is_followed_and_survives_a_restart() {
    $P events data --follow --json >followed &
    follower=$!
    trap 'kill "$follower"' EXIT
    $P volume create data team
    await has '"kind":"volume".*team' followed
    key=$($P s3 key create data --user 7:7 --json)
    await logged data 'key .*was created'
    secret=$(python3 -c 'import json, sys; print(json.loads(sys.argv[1])["secret_access_key"])' "$key")
    $P mount data mnt2 --detach --json >mounted
    kill -9 "$(python3 -c 'import json; print(json.load(open("mounted"))["pid"])')"
    await logged data 'session_lost .*mnt2'
    $P umount --force mnt2
    $P events data --json >before
    has '"kind":"election"' before

    $P stop data
    $P dev data mnt --detach --no-dashboard
    $P volume delete data team
    await has 'team was deleted' followed
    $P events data --json >after
    cmp -n "$(stat -c %s before)" before after
    cmp -n "$(stat -c %s before)" before followed
    [ -z "$(sort followed | uniq -d)" ]
    ! grep -F -- "$secret" after || false
    $P events data --since 1h | grep team
    fails_with --since "$P" events data --since never
    $P doctor data --bundle bundle.zip >/dev/null || true
    python3 -m zipfile -e bundle.zip bundle
    grep -r --include events.jsonl 'team was deleted' bundle
}

mail_of_the_guide_is_sent_and_faults_are_named() {
    fails_with 'no data/notify.toml' "$P" notify test data
    sed -n '/^#!\/bin\/sh/,/^```/p' guide | sed "\$d; s,smtps://[^ ]*,$smtp,; s,--netrc-file [^ ]*,," >send
    chmod +x send
    settings data "command = ['$PWD/send']"
    $P notify test data
    has '|Subject: Plumeria [0-9a-f]*: this is a test.*||this is a test' mail
    settings data "webhook = '$web/chat'"
    $P notify test data
    has '"kind":"test".*"text":"...\\nthis is a test' chat

    settings data "webhook = '$web/broken'"
    fails_with 'answered with 500' "$P" notify test data
    settings data "webhook = '$web/revoked'"
    fails_with '404 Not Found: no hook at /...' "$P" notify test data
    settings data "command = ['sh', '-c', 'echo no login >&2; false']"
    fails_with 'exit status: 1: no login' "$P" notify test data
    settings data "command = ['sh', '-c', 'test -z \"\$OF_COMMAND\"']"
    OF_COMMAND=1 $P notify test data | grep 'running service'
    ln -s /bin/true sendmail
    settings data "command = ['$PWD/sendmail']"
    $P notify test data 2>&1 | grep queue
    chmod 666 data/notify.toml
    fails_with 'other users can change it' "$P" notify test data
    $P stop data
    chmod 600 data/notify.toml
    $P notify test data 2>&1 | grep "No \`plumeria run\` answers"
    chmod 666 data/notify.toml
    $P dev data mnt --detach --no-dashboard
    await logged data 'warning .*could not be sent'
    $P health data --wait | grep 'warning: .*other users'
    settings data "webhook = '$web/later'"
    await has 'problem_ended.*notification_failed\|notification_failed.*ended after' later
}

hung_receiver_delays_no_other_message() {
    settings data "webhook = '$web/chat'
            heartbeat = { webhook = '$web/hung', interval = '1s' }"
    await has heartbeat hung
    await "$P" registry get data /cluster/event-state/notified
    $P health data --wait | grep -x 'margin: all data has at least 3 copies; no machine may fail'
    server=$(pgrep -f "$PWD/data/run/block-" | sed -n 1p)
    kill -STOP "$server"
    trap 'kill -CONT "$server"' EXIT
    await has 'problem_began.*block server' chat
    echo data >mnt/file
    sync mnt/file
    kill -CONT "$server"
    await has problem_ended chat
}

heartbeats_stop_while_a_message_is_refused() {
    beat="heartbeat = { command = ['sh', '-c', 'echo >>$PWD/beats'], interval = '1s' }"
    settings data "webhook = '$web/revoked'
            $beat"
    await test -s beats
    await "$P" registry get data /cluster/event-state/notified
    $P backup init repository --key-file key
    mv repository away
    ! $P backup create data repository --key-file key || false
    await has 'there is news' revoked
    is_silent() {
        : >beats
        sleep 3
        [ ! -s beats ]
    }
    await is_silent
    settings data "webhook = '$web/chat'
            $beat"
    await has 'backup of volume main has failed' chat
    await test -s beats
}

warnings_end_with_their_causes_or_an_acknowledgement() {
    shows() {
        $P health data >verdict || true
        has "$1" verdict
    }
    back_up() { $P backup create data repository --key-file key; }
    await shows 'advice: volume main has no backup'
    fails_with "'volume main'" "$P" acknowledge data other
    $P backup init repository --key-file key
    back_up
    ! shows backup || false
    mv repository away
    ! back_up || false
    await logged data 'message .*backup of volume main has failed.*repository'
    mv away repository
    back_up
    await logged data 'message .*ended after [^,]*: the backup'

    $P stop data
    lock=$(find data -path '*coordinator*' -name lock -size +0 | sort | sed -n 1p)
    printf r%020d $(($(date +%s) - 75)) | dd of="$lock" conv=notrunc
    $P dev data mnt --detach --no-dashboard
    $P health data --wait | grep 'warning: the cluster was off for'
    await logged data 'message .*was off'
    shows 'was off'
    remedy=$(sed -n "s/.*\`plumeria \(acknowledge.*outage.*\)\`.*/\1/p" verdict)
    eval "$P $remedy" | grep acknowledged
    ! shows 'was off' || false
    await logged data 'because it was acknowledged'
}
