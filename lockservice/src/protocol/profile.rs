//! A session's volume, purpose and recovery class. `session_codec` decodes them from the client's
//! description.

use crate::protocol::namespace::Namespace;

/// The properties of a session that are fixed when it opens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// The volume of the session; `None` in the default namespace.
    pub volume: Option<SessionVolume>,
    /// The name of the client within the volume, for display.
    pub name: String,
    /// Set for the sessions that other clients must recognize.
    pub purpose: Option<Purpose>,
    /// Which clients may recover the session.
    pub(crate) recovery_class: RecoveryClass,
    pub(crate) release: Release,
}

/// A volume with a namespace of its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionVolume {
    /// The namespace of the volume's locks.
    pub namespace: Namespace,
    /// The name of the volume, for display.
    pub name: String,
}

/// The job of a session that other clients must recognize.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// It takes snapshots for read replicas, and changes no file.
    Publisher,
    /// It holds or awaits the writer lock of a raw volume.
    RawWriter,
}

/// Which clients may recover a session. Old logs replay by this; every new session is restricted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecoveryClass {
    /// A client of any version.
    Unrestricted,
    /// No client of version 4, which would miss the part of a journal that is only on a quorum of
    /// block servers.
    Restricted,
}

/// The version that a client runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Release {
    Version4,
    Version5OrLater,
}

impl Profile {
    /// The namespace of the session's locks.
    #[must_use]
    pub fn namespace(&self) -> Namespace {
        self.volume.as_ref().map_or_else(Namespace::default, |volume| volume.namespace)
    }

    /// Whether this client's release can recover the session of `dead`.
    pub(crate) fn can_recover(&self, dead: &Self) -> bool {
        dead.recovery_class == RecoveryClass::Unrestricted || self.release != Release::Version4
    }
}
