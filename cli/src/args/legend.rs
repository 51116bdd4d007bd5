//! The explanations of table columns and states that `--help` prints.

pub(super) const STATUS: &str = "\
With --details, coordinators have one row for each Raft group:
  group        `locks` and `locks-N` hold the lock table; `map` holds the volume map
  term         the group's election counter
  applied      the index of the last log entry that the coordinator has applied
Block servers:
  state        see `plumeria server ls --help`
  incarnation  increases each time the server registers
Mounts and S3 gateways:
  state        live; silent (its lease has run out); expired (awaiting recovery)
  dirty        cached data that has not been written back";

pub(super) const SERVER_LS: &str = "\
The volume is divided into placement groups, and each is replicated on several block servers.
Columns:
  groups       placement groups of which the server has a replica
  backfilling  placement groups that are still being copied to the server
  backlog      bytes that remain to be copied to the server
  eta          estimated time until the backlog is copied
  weight       relative share of the replicas; unless you have set it, 100 for the median disk size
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
  groups             placement groups into which the volume is divided
  incomplete groups  placement groups that are resyncing or have too few or too many replicas
  free               space that all volumes share, after replication
  kind               file system, or raw disk with its size
  clone of           the name that the source of a clone had
  snapshots          their number; `plumeria snapshot ls --volume NAME` lists them
  used               space of the current content, counting one copy
  in snapshots       further space that its snapshots take
  shared             the part of both that a clone, or the source of a clone, has too";

pub(super) const SESSIONS: &str = "\
Columns:
  lock ranges  ranges of adjacent locks that the session holds
  locks        locks in those ranges
  waiting      its lock requests that are not granted yet
  revoking     its locks that it was asked to release
States: live; silent (its lease has run out); expired; recovering (its journal is being replayed).";

pub(super) const LOCKS: &str = "\
Paths count from the root of the mount. A file that no mount has used lately appears as `inode N`,
with the number that `ls -i` shows.
Columns:
  moves     how often a client had to give the lock up, in the last five to ten minutes
  from, to  with --ranges, the first and the last lock of a range
  grant     with --ranges, a number that increases with each acquisition";

pub(super) const SCRUB: &str = "\
Columns, in blocks of 64 KiB:
  repaired   were damaged or outdated on this server, and are intact now
  lost       have a page that no running replica has intact
  conflicts  are missing on this server, and exist on too few others to be copied";

pub(super) const TOP: &str = "\
Columns, for the time since the previous sample:
  ops/s      a mount's file operations, a server's requests, or a worker's task attempts
  p50, p99   their median and 99th percentile latency, estimated from histogram buckets
  sync       the mean time of a server's disk sync, or of a client's journal commit
  dirty      data that is not written back, or not on the disk yet
  cached     the share of operations that needed no read from the block servers
  waits for  what operations waited for longest, as a share of the time; concurrent waits add up";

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
