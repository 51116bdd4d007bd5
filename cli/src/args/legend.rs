//! The explanations of table columns and states that `--help` prints.

pub(super) const STATUS: &str = "\
Coordinators have one row for each Raft group:
  group        `locks` and `locks-N` hold the lock table; `map` holds the volume map
  term         the group's election counter
  applied      the index of the last log entry that the coordinator has applied
Block servers:
  state        see `plumeria server ls --help`
  incarnation  increases each time the server registers
Mounts:
  state        live; silent (its lease has run out); expired (awaiting recovery)
  dirty        cached data that has not been written back";

pub(super) const SERVER_LS: &str = "\
The volume is divided into chunk groups, and each is replicated on several block servers.
Columns:
  groups       chunk groups of which the server has a replica
  backfilling  chunk groups that are still being copied to the server
  backlog      bytes that remain to be copied to the server
  eta          estimated time until the backlog is copied
States:
  up           serving
  resyncing    making replicas identical after a change (`equalizing` in JSON)
  suspect      its lease has just ended
  draining     its replicas are moving to other servers
  down         declared dead; its replicas are replaced
  never seen   added, but not started yet";

pub(super) const VOLUME_LS: &str = "\
Columns:
  replicas           copies of each block
  groups             chunk groups into which the volume is divided
  incomplete groups  chunk groups that are resyncing or have too few or too many replicas
  free               space for files, after replication";

pub(super) const SESSIONS: &str = "\
Columns:
  lock ranges  ranges of adjacent locks that the session holds
  locks        locks in those ranges
  waiting      its lock requests that are not granted yet
  revoking     its locks that it was asked to release
States: live; silent (its lease has run out); expired; recovering (its journal is being replayed).";

pub(super) const LOCKS: &str = "\
Columns:
  from, to  the first and the last lock of a range
  grant     a number that increases with each acquisition
  file      the inode number, as `ls -i` shows it";

pub(super) const LOCK_GROUPS: &str = "\
Locks are divided into 100 lock groups. Each is served by one shard, which is a Raft group.
Columns:
  last move    the sequence number of the lock group's last move between shards
  ranges held  ranges of adjacent locks that sessions hold
  requests     lock requests that the shard's leader has counted";

pub(super) const RAFT_STATUS: &str = "\
Columns:
  term        the group's election counter
  commit      the index of the last log entry that a majority has stored
  applied     the index of the last entry that the coordinator has applied
  lag         committed entries that the coordinator has not applied
  checkpoint  the index of the last entry in its newest snapshot";
