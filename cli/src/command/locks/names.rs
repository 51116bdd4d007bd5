//! Gives locks and sessions the names that people know: paths, hosts and mount points.
//!
//! The lock service knows only numbers. The paths come from the mounts, which report those of the
//! files that are contended, awaited or were used last.

use std::collections::{BTreeMap, BTreeSet};

use fs::{
    SharingPattern,
    layout::geometry::{self, InodeNo},
};
use lockservice::{Name, Namespace, SessionId, Span, message::LockRow};
use monitor::{ClusterState, ContendedFile};
use runtime::writer_lock::LOCK_RAW_WRITER;
use server::admin::{observer, rows::SessionRow};

/// The names that were current at one listing of the sessions.
pub(crate) struct Names {
    /// Has only the sessions.
    cluster: ClusterState,
    clients: BTreeMap<u64, String>,
    /// What each session knows about the locks that keep moving, by inode number.
    patterns: Vec<(u64, SharingPattern)>,
}

impl Names {
    pub(crate) fn new(sessions: Vec<lockservice::message::SessionRow>) -> Self {
        let rows: Vec<SessionRow> = sessions.into_iter().map(SessionRow::from).collect();
        let sessions = rows.iter().filter_map(observer::session).collect();
        Self {
            cluster: ClusterState { sessions, ..ClusterState::default() },
            patterns: rows.iter().flat_map(|row| row.patterns.clone()).collect(),
            clients: rows.into_iter().map(|row| (row.session, row.location)).collect(),
        }
    }

    /// For example, `laptop:/mnt/shared`.
    pub(crate) fn client(&self, session: SessionId) -> String {
        self.clients.get(&session.0).cloned().unwrap_or_else(|| format!("session {}", session.0))
    }

    pub(super) fn contended_files(&self) -> Vec<ContendedFile> {
        self.cluster.contended_files()
    }

    /// What would keep the lock of `file` from moving, if a client knows.
    pub(super) fn remedy(&self, file: &ContendedFile) -> Option<&'static str> {
        let seen = self.patterns.iter().filter(|(inode, _)| self.path(*inode) == file.path);
        seen.map(|(_, pattern)| *pattern).min().map(SharingPattern::remedy)
    }

    pub(super) fn path(&self, inode: u64) -> String {
        self.cluster.path(inode)
    }

    /// The paths that the holders of `row` know within its range.
    pub(super) fn held_paths(&self, row: &LockRow) -> BTreeSet<String> {
        let is_holder = |id: u64| row.owners.iter().any(|owner| owner.session.0 == id);
        let holders = self.cluster.sessions.iter().filter(|session| is_holder(session.id));
        let known = holders.flat_map(|session| session.latest.paths.keys().copied());
        let held = known.filter(|inode| {
            let namespace = Namespace::of(Name(*inode));
            let inode = InodeNo(namespace.translate(Name(*inode)).0);
            inode.is_valid() && row.span.contains(namespace.translate(inode.lock()))
        });
        held.map(|inode| self.path(inode)).collect()
    }

    /// Says what the locks of `span` protect.
    pub(super) fn describe(&self, span: Span) -> String {
        let namespace = Namespace::of(span.start());
        let (first, count) = (namespace.translate(span.start()), span.end().0 - span.start().0);
        let path = |inode: InodeNo| self.path(namespace.translate(Name(inode.0)).0);
        let (segment, index) = (first.segment(), first.index());
        let inode = InodeNo::of_lock(Name::new(geometry::LOCK_INODES, segment, index));
        match (first.kind(), inode.filter(|_| count == 1)) {
            (geometry::LOCK_INODES, Some(inode)) => path(inode),
            (geometry::LOCK_OPENS, Some(inode)) => {
                format!("{} (as an open file)", path(inode))
            }
            (fs::LOCK_TURNS, Some(inode)) => {
                format!("{} (as a lock file)", path(inode))
            }
            (geometry::LOCK_INODES | geometry::LOCK_OPENS | fs::LOCK_TURNS, None) => {
                format!("(inodes of segment {segment})")
            }
            (geometry::LOCK_SPACE, _) => format!("(free space of segment {segment})"),
            (geometry::LOCK_JOURNALS, _) if segment > 0 => "(snapshots)".to_owned(),
            (fs::layout::quota::LOCK_QUOTAS, _) => "(a directory quota)".to_owned(),
            (geometry::LOCK_JOURNALS, _) => format!("(journal {index})"),
            (kind, _) if kind == LOCK_RAW_WRITER.kind() => "(export of a raw volume)".to_owned(),
            _ => "(the whole volume)".to_owned(),
        }
    }
}
