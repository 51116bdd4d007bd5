//! The user, the groups and the capabilities of a calling thread.

use std::sync::LazyLock;

use world::{
    mount_table::has_id_mapped_mount,
    procfs::{IdMap, Status, Task},
};

use crate::Process;

static OWN_MAPS: LazyLock<[IdMap; 2]> = LazyLock::new(|| maps(&Task::own()));

fn maps(task: &Task) -> [IdMap; 2] {
    ["uid_map", "gid_map"].map(|file| task.id_map(file))
}

/// A capability that concerns files, with its number in Linux.
#[derive(Clone, Copy)]
pub enum Capability {
    /// `CAP_CHOWN`.
    Chown = 0,
    /// `CAP_DAC_OVERRIDE`.
    OverrideMode = 1,
    /// `CAP_DAC_READ_SEARCH`.
    ReadAll = 2,
    /// `CAP_FOWNER`.
    ActAsOwner = 3,
    /// `CAP_FSETID`.
    SetId = 4,
    /// `CAP_LINUX_IMMUTABLE`.
    Immutable = 9,
    /// `CAP_SETFCAP`.
    FileCapabilities = 31,
}

/// What the kernel checks of a caller. The ids are those of the daemon's user namespace.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The user.
    pub uid: u32,
    /// The supplementary groups and the primary one.
    pub groups: Vec<u32>,
    capabilities: u64,
    /// The users and the groups of the caller's user namespace, if it is not the daemon's.
    namespace: Option<[IdMap; 2]>,
}

impl Credentials {
    /// A user who has all capabilities if root, and otherwise none.
    #[must_use]
    pub const fn of_user(uid: u32, groups: Vec<u32>) -> Self {
        Self { uid, groups, capabilities: if uid == 0 { u64::MAX } else { 0 }, namespace: None }
    }

    /// Those with which `process` uses the files of `connection`. `None` if it cannot be inspected,
    /// or may be using an ID-mapped mount, whose mapping `/proc` does not show.
    #[must_use]
    pub fn on_mount(process: Process, connection: u32) -> Option<Self> {
        if has_id_mapped_mount(&process.task()?, connection)? { None } else { Self::read(process) }
    }

    /// Those of `process`, or else those that its request carries.
    pub(crate) fn or_request(process: Process) -> Self {
        let caller = process.caller();
        Self::read(process).unwrap_or_else(|| Self::of_user(caller.uid, vec![caller.gid]))
    }

    fn read(process: Process) -> Option<Self> {
        let task = process.task()?;
        let status = task.status()?;
        let caller = own_ids(process, &status)?;
        let groups = status.numbers("Groups").map(|gid| gid as u32).chain([caller.gid]).collect();
        let capabilities = status.mask("CapEff");
        let namespace = (capabilities != 0).then(|| maps(&task)).filter(|it| *it != *OWN_MAPS);
        Some(Self { uid: caller.uid, groups, capabilities, namespace })
    }

    /// Whether the caller has `capability` in the daemon's user namespace.
    #[must_use]
    pub const fn has(&self, capability: Capability) -> bool {
        self.has_in_own_namespace(capability) && self.namespace.is_none()
    }

    /// Whether the caller has `capability` over a file of that user and group.
    #[must_use]
    pub fn has_over(&self, capability: Capability, uid: u32, gid: u32) -> bool {
        self.has_in_own_namespace(capability) && self.knows_user(uid) && self.knows_group(gid)
    }

    /// Whether the caller may act as the owner of a file of user `uid`.
    #[must_use]
    pub fn may_act_as(&self, uid: u32) -> bool {
        self.uid == uid || self.has_in_own_namespace(Capability::ActAsOwner) && self.knows_user(uid)
    }

    /// Whether the caller may keep the setgid bit of a file of group `gid`.
    #[must_use]
    pub fn may_keep_setgid(&self, gid: u32) -> bool {
        self.groups.contains(&gid)
            || self.has_in_own_namespace(Capability::SetId) && self.knows_group(gid)
    }

    const fn has_in_own_namespace(&self, capability: Capability) -> bool {
        self.capabilities & 1 << capability as u32 != 0
    }

    fn knows_user(&self, uid: u32) -> bool {
        self.namespace.as_ref().is_none_or(|[users, _]| users.contains(uid))
    }

    fn knows_group(&self, gid: u32) -> bool {
        self.namespace.as_ref().is_none_or(|[_, groups]| groups.contains(gid))
    }
}

/// The ids with which the thread uses files. `None` also if the request has other ids than its thread,
/// as from overlayfs or nfsd.
pub(super) fn own_ids(process: Process, status: &Status) -> Option<crate::Caller> {
    let file_system_id = |name| Some(status.numbers(name).nth(3)? as u32);
    let caller = crate::Caller { uid: file_system_id("Uid")?, gid: file_system_id("Gid")? };
    let is_own = if process.caller() == Process::UNKNOWN.caller() {
        // A kernel thread, such as nfsd, acts for users that its status does not show.
        status.field("Kthread") == "0"
    } else {
        process.caller() == caller
    };
    is_own.then_some(caller)
}
