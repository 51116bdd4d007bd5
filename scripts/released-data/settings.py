"""The part of an archive with a replaced CA, a token, a joined node, rates and a schedule."""

import sys
from collections.abc import Iterator
from datetime import datetime, timezone

from create import PROGRAM, SCRATCH, run
from node import CLIENT, NODE, query, select

TOKEN = CLIENT / "token"
TOKEN_KEYS = ("id", "roles", "volumes", "user", "uses", "unlimited", "used", "expires_at")
# Only the writers of a volume run its schedule. This one gets none, so its snapshots stay the same.
SCHEDULED = "--volume=scheduled"


def fill() -> None:
    run(PROGRAM, "cert", "replace-ca", NODE)
    rights = ("--roles=backup,s3", "--volume=main")
    token = query("token", "create", NODE, *rights, "--uses=unlimited", "--ttl=3650d")["token"]
    run(PROGRAM, "join", CLIENT, token, "--name=client")
    TOKEN.write_text(token)
    run(PROGRAM, "server", "rates", NODE, "--repair=50MB/s", "--scrub=20MB/s")
    run(PROGRAM, "volume", "clone", NODE, "main", "scheduled", "--snapshot=monday")
    run(PROGRAM, "snapshot", "schedule", NODE, SCHEDULED, "--hourly=24", "--daily=7", "--now")


def describe() -> Iterator[dict[str, object]]:
    # An expired token stays listed until another is created.
    for token in query("token", "ls", NODE)["tokens"]:
        yield {"token": select(token, *TOKEN_KEYS)}
    rates = query("server", "rates", NODE)
    yield {"rates": select(rates, "repair_bytes_per_second", "scrub_bytes_per_second")}
    yield select(query("server", "reweight", NODE, "--dry-run"), "weighs_by_size")
    schedule = query("snapshot", "schedule", NODE, SCHEDULED)
    yield {"schedule": select(schedule, "hourly", "daily", "weekly")}
    for snapshot in query("snapshot", "ls", NODE, SCHEDULED, "--no-space")["snapshots"]:
        yield {"scheduled": select(snapshot, "name", "created", "period", "complete")}


def change() -> None:
    run(PROGRAM, "cert", "renew", CLIENT)
    (token,) = (it for it in query("token", "ls", NODE)["tokens"] if it["unlimited"])
    # No token lasts longer than ten years.
    if datetime.now(timezone.utc) < datetime.strptime(token["expires_at"], "%Y-%m-%dT%H:%M:%S%z"):
        run(PROGRAM, "join", SCRATCH / "joined", "--token-file", TOKEN, "--name=joined")
    taken = query("snapshot", "schedule", NODE, SCHEDULED, "--weekly=4", "--now")["taken"]
    if not any(name.startswith("weekly-") for name in taken):
        sys.exit("the schedule took no weekly snapshot")
