//! The owner, the group and the mode by which the kernel may check a call on one inode.

use world::Time;

use crate::saved::{SavedOwnership, SavedRights};

/// A set of the attributes on which a check depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields(u8);

impl Fields {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const OWNER: Self = Self(1);
    pub(crate) const GROUP: Self = Self(2);
    const MODE: Self = Self(4);
    pub(crate) const OWNER_AND_MODE: Self = Self(Self::OWNER.0 | Self::MODE.0);
    pub(crate) const OWNER_AND_GROUP: Self = Self(Self::OWNER.0 | Self::GROUP.0);
    const ALL: Self = Self(7);

    /// Adds `other` if `condition` holds.
    pub(crate) const fn and_if(self, condition: bool, other: Self) -> Self {
        if condition { Self(self.0 | other.0) } else { self }
    }

    const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

#[derive(Clone, Copy)]
struct Ownership {
    uid: u32,
    gid: u32,
    mode: u16,
}

impl Ownership {
    const fn of(file: &fs::Attributes) -> Self {
        Self { uid: file.uid, gid: file.gid, mode: file.mode as u16 }
    }

    fn save(self) -> SavedOwnership {
        SavedOwnership { uid: self.uid, gid: self.gid, mode: self.mode.into() }
    }

    const fn restore(saved: SavedOwnership) -> Self {
        Self { uid: saved.uid, gid: saved.gid, mode: saved.mode as u16 }
    }
}

/// What was sent to the kernel of an inode, and whether it may still use something older.
///
/// A doubt lasts until the kernel forgets the inode. The kernel can discard any reply, and a request
/// does not show how long ago its check was made. Only for checks under the inode's lock does a SETATTR
/// end the doubt.
#[derive(Clone, Copy, Default)]
pub(crate) struct KnownRights {
    sent: Option<Ownership>,
    /// Each field as it was before a reply last changed it.
    former: Option<Ownership>,
    /// When `sent` last changed.
    sent_at: Time,
    /// The fields that have changed other than through a SETATTR.
    doubtful: Fields,
    /// Those of them that have changed since the last SETATTR.
    unconfirmed: Fields,
    /// Whether the daemon's last attempt to send a SETATTR itself has failed.
    pub(crate) cannot_refresh: bool,
    /// Whether another mount has had the chance to change the inode.
    pub(crate) was_revoked: bool,
    /// Set if no call was refused since `sent` changed.
    is_news: bool,
}

impl KnownRights {
    /// Of an inode that the kernel cannot have checked.
    pub(crate) const UNKNOWN: Self = Self {
        sent: None,
        former: None,
        sent_at: Time::ZERO,
        doubtful: Fields::ALL,
        unconfirmed: Fields::ALL,
        cannot_refresh: true,
        was_revoked: true,
        is_news: false,
    };

    /// The fields of `file` that were not sent to the kernel.
    fn unsent(&self, file: &fs::Attributes) -> Fields {
        let Some(sent) = self.sent else {
            return Fields::NONE.and_if(self.was_revoked, self.doubtful);
        };
        Fields::NONE
            .and_if(sent.uid != file.uid, Fields::OWNER)
            .and_if(sent.gid != file.gid, Fields::GROUP)
            .and_if(u32::from(sent.mode) != file.mode, Fields::MODE)
    }

    /// Notes the current attributes. Returns whether they were sent to the kernel.
    pub(crate) fn observe(&mut self, file: &fs::Attributes) -> bool {
        let unsent = self.unsent(file);
        self.doubtful.0 |= unsent.0;
        self.unconfirmed.0 |= unsent.0;
        if self.doubtful == Fields::NONE {
            self.former = Some(Ownership::of(file));
        }
        if unsent == Fields::NONE {
            self.sent = Some(Ownership::of(file));
        }
        unsent == Fields::NONE
    }

    /// Notes the reply to a request that was `received`. It may be older than a reply since then.
    pub(crate) fn note_reply(&mut self, file: &fs::Attributes, received: Time, now: Time) {
        if !self.observe(file) && received >= self.sent_at {
            self.note_sent(file, now);
            self.is_news = true;
        }
        self.former = self.former.or(self.sent);
    }

    /// Notes the reply to a SETATTR, which the kernel always applies.
    pub(crate) fn note_setattr(&mut self, file: &fs::Attributes, now: Time) {
        self.note_sent(file, now);
        self.unconfirmed = Fields::NONE;
    }

    fn note_sent(&mut self, file: &fs::Attributes, now: Time) {
        let changed = self.unsent(file);
        if changed != Fields::NONE {
            self.sent_at = now;
        }
        if let Some((former, sent)) = self.former.zip(self.sent) {
            let last = |field| if changed.overlaps(field) { sent } else { former };
            self.former = Some(Ownership {
                uid: last(Fields::OWNER).uid,
                gid: last(Fields::GROUP).gid,
                mode: last(Fields::MODE).mode,
            });
        }
        self.sent = Some(Ownership::of(file));
    }

    pub(crate) const fn doubts(&self, fields: Fields) -> bool {
        self.doubtful.overlaps(fields)
    }

    /// As [`Self::doubts`], for a check that the kernel makes under the inode's lock.
    pub(crate) const fn doubts_under_lock(&self, fields: Fields) -> bool {
        self.unconfirmed.overlaps(fields)
    }

    /// Notes the current attributes. Returns whether the daemon should send a SETATTR itself. After a
    /// failure, only the next change is worth an attempt.
    pub(crate) fn needs_refresh(&mut self, file: &fs::Attributes) -> bool {
        let is_changed = self.sent.is_some() && self.unsent(file).overlaps(Fields::OWNER_AND_GROUP);
        self.observe(file);
        is_changed || self.doubts_under_lock(Fields::OWNER_AND_GROUP) && !self.cannot_refresh
    }

    /// Whether another mount may have changed any of the fields.
    pub(crate) const fn has_changed_elsewhere(&self) -> bool {
        self.was_revoked && self.doubts(Fields::ALL)
    }

    /// Whether the current `fields` were sent before a request was `received`.
    pub(crate) fn was_sent(&self, file: &fs::Attributes, fields: Fields, received: Time) -> bool {
        !self.doubts(fields) || !self.unsent(file).overlaps(fields) && self.sent_at <= received
    }

    /// The latest two versions of `file` that were sent, if they are known.
    pub(crate) fn versions(&self, file: &fs::Attributes) -> Option<[fs::Attributes; 2]> {
        let version = |it: Ownership| fs::Attributes {
            uid: it.uid,
            gid: it.gid,
            mode: it.mode.into(),
            ..*file
        };
        Some([self.sent?, self.former?].map(version))
    }

    /// True once after each change that a reply has brought.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.is_news)
    }

    pub(crate) fn save(&self) -> SavedRights {
        SavedRights {
            sent: self.sent.map(Ownership::save),
            former: self.former.map(Ownership::save),
            doubtful: self.doubtful.0.into(),
            was_revoked: self.was_revoked,
            is_news: self.is_news,
            confirmed: (!self.unconfirmed.0 & Fields::ALL.0).into(),
            cannot_refresh: self.cannot_refresh,
        }
    }

    /// Releases before 0.5 save no rights, but do say whether only their mount has changed a file.
    pub(crate) fn restore(saved: Option<SavedRights>, is_private: bool) -> Self {
        let Some(saved) = saved else { return Self { was_revoked: !is_private, ..Self::UNKNOWN } };
        Self {
            sent: saved.sent.map(Ownership::restore),
            former: saved.former.map(Ownership::restore),
            sent_at: Time::ZERO,
            doubtful: Fields(saved.doubtful as u8),
            unconfirmed: Fields((saved.doubtful & !saved.confirmed) as u8),
            cannot_refresh: saved.cannot_refresh,
            was_revoked: saved.was_revoked,
            is_news: saved.is_news,
        }
    }
}
