//! Places a new backup among the earlier ones, and finds the newest. No I/O.

use std::collections::BTreeMap;

use crate::{
    bug::Bug,
    format::ancestry::{Ancestry, Point},
    repository::Backup,
};

/// What a volume can prove about the origin of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Descent {
    /// Nothing.
    Unknown,
    /// The volume has made the backup of this state, and no restore lies in between.
    Own(Point),
    /// This backup was restored into the volume, which has changed since.
    Restored(Ancestry),
    /// This backup was restored into the volume, and the snapshot has the same files.
    Unchanged(Ancestry),
}

impl Descent {
    /// The ancestry of a backup with the state `new`, whose lineage must be an unused number.
    pub(crate) fn place(self, new: Point, listed: &[Backup]) -> Ancestry {
        let last = match self {
            Self::Unknown => return Ancestry::begin(new, None),
            Self::Restored(parent) => return Ancestry::begin(new, Some(&parent)),
            Self::Unchanged(original) => return Ancestry { is_copy: true, ..original },
            Self::Own(last) => last,
        };
        // A later lineage also shows how far this one has got, after a prune has removed its end.
        let known =
            listed.iter().filter_map(|backup| backup.summary.ancestry().within(last.lineage));
        let tip = known.max_by_key(|it| (it.point, it.first.is_some()));
        let tip = tip.unwrap_or(Ancestry::new(last, None, Vec::new()));
        let next = Point { lineage: last.lineage, ..new };
        // Release 0.3.0 may add to its own lineages at any time, so they are not continued.
        if tip.first.is_some() && (tip.point <= last || Bug::ForkUnnoticed.is_enabled()) {
            return Ancestry::new(next, tip.first, tip.forks);
        }
        // Otherwise the lineage has gone on without this volume, which is in a copy or an old image.
        let is_later = if last.step == 0 { new.time >= last.time } else { new.step >= last.step };
        Ancestry::begin(new, is_later.then_some(&Ancestry { point: last, ..tip }))
    }
}

/// The last state of each lineage that no other lineage continues, with its position in `all`.
pub(crate) fn heads(all: &[Ancestry]) -> Vec<usize> {
    let mut sorted: Vec<usize> = (0..all.len()).collect();
    sorted.sort_by_key(|position| (all[*position].point, !all[*position].is_copy));
    let tips: BTreeMap<u64, usize> =
        sorted.into_iter().map(|position| (all[position].point.lineage, position)).collect();
    let is_continued = |tip: usize| {
        tips.values().any(|other| *other != tip && all[*other].descends_from(all[tip].point))
    };
    tips.values().copied().filter(|tip| !is_continued(*tip)).collect()
}

/// The backup with the newest data.
pub struct Newest<'a> {
    /// The backup.
    pub backup: &'a Backup,
    /// The last backups of other lineages that have gone on after its own began. Two volumes were
    /// then in use at once, and the later time does not show which is the right one.
    pub rivals: Vec<&'a Backup>,
    /// The newest backup whose data this one has not grown from.
    pub abandoned: Option<&'a Backup>,
}

/// Finds the newest of `backups`, which are in the order in which they were made.
#[must_use]
pub fn newest<'a>(backups: &[&'a Backup]) -> Option<Newest<'a>> {
    let all: Vec<Ancestry> = backups.iter().map(|backup| backup.summary.ancestry()).collect();
    let mut heads = heads(&all);
    heads.sort_by_key(|head| all[*head].point.moment());
    let newest = heads.pop()?;
    let abandoned = heads.last().map(|head| backups[*head]);
    heads.retain(|other| match all[newest].first {
        Some(first) => all[*other].point.moment() > first.moment(),
        None => all[*other].first.is_some(),
    });
    // The volume that has gone back may be the primary, or a standby that has yet to catch up.
    let last = all.len() - 1;
    heads.extend((all[last].is_step_back && all[last].point != all[newest].point).then_some(last));
    let rivals = heads.into_iter().map(|head| backups[head]).collect();
    Some(Newest { backup: backups[newest], rivals, abandoned })
}
