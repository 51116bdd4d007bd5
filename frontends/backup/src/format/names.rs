//! The names of objects. That of a pack or a manifest has 128 random bits, so it is not used twice.

use std::fmt;

use world::{Rng, hex};

pub(crate) const CONFIG: &str = "config";
pub(crate) const PACKS: &str = "packs";
pub(crate) const LOCKS: &str = "locks";
pub(crate) const PENDING: &str = "pending";
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const CHECKS: &str = "checks";
pub(crate) const HELD: &str = "held";
pub(crate) const REMOVING: &str = "removing";
pub(crate) const SPARE_PACKS: &str = "spares/packs";
pub(crate) const SPARE_BACKUPS: &str = "spares/backups";
const SPARES: &str = "spares/";

pub(crate) fn random<const N: usize>(rng: &dyn Rng) -> [u8; N] {
    let mut bytes = [0; N];
    rng.fill(&mut bytes);
    bytes
}

/// One of the objects that hold a pack or a manifest. Both have the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Instance {
    Original,
    Spare,
}

impl Instance {
    pub(crate) const fn all(has_spare: bool) -> &'static [Self] {
        if has_spare { &[Self::Original, Self::Spare] } else { &[Self::Original] }
    }

    pub(crate) fn name(self, original: impl fmt::Display) -> String {
        match self {
            Self::Original => original.to_string(),
            Self::Spare => format!("{SPARES}{original}"),
        }
    }

    /// The inverse of [`Self::name`].
    pub(crate) fn split(name: &str) -> (Self, &str) {
        name.strip_prefix(SPARES).map_or((Self::Original, name), |rest| (Self::Spare, rest))
    }
}

/// One object of a pack.
pub(crate) type PackObject = (PackId, Instance);

/// Identifies a pack. It is displayed as the name of its object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PackId(pub(crate) [u8; 16]);

impl PackId {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let id = Self(hex::decode(name.rsplit('/').next()?)?);
        (id.to_string() == name).then_some(id)
    }
}

impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PACKS}/{:02x}/{}", self.0[0], hex::encode(&self.0))
    }
}

/// Identifies a backup. It is displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupId(pub(crate) [u8; 8]);

impl BackupId {
    /// Parses the displayed form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        hex::decode(text).map(Self)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

/// What a manifest describes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// A finished backup.
    Backup,
    /// The part that an unfinished backup has copied.
    Checkpoint,
}

impl Kind {
    pub(crate) const fn folder(self) -> &'static str {
        match self {
            Self::Backup => "backups",
            Self::Checkpoint => "checkpoints",
        }
    }

    /// The objects that such a manifest can have.
    pub(crate) const fn instances(self) -> &'static [Instance] {
        Instance::all(matches!(self, Self::Backup))
    }
}

/// The name of a manifest's object. Of two names with one ID, the greater is the current one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ManifestName {
    pub(crate) kind: Kind,
    pub(crate) id: BackupId,
    revision: u64,
    salt: [u8; 16],
}

impl ManifestName {
    pub(crate) fn first(kind: Kind, id: BackupId, rng: &dyn Rng) -> Self {
        Self { kind, id, revision: 1, salt: random(rng) }
    }

    /// The name of a manifest that replaces this one.
    pub(crate) fn next(self, rng: &dyn Rng) -> Self {
        Self { revision: self.revision.saturating_add(1), salt: random(rng), ..self }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (folder, file) = name.split_once('/')?;
        let kind = [Kind::Backup, Kind::Checkpoint].into_iter().find(|it| it.folder() == folder)?;
        let mut fields = file.split('.');
        let parsed = Self {
            kind,
            id: BackupId::parse(fields.next()?)?,
            revision: fields.next()?.parse().ok()?,
            salt: hex::decode(fields.next()?)?,
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for ManifestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, id, revision, salt } = self;
        write!(f, "{}/{id}.{revision}.{}", kind.folder(), hex::encode(salt))
    }
}

/// The name of an empty object which says that a manifest does not count yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PendingMarker {
    pub(crate) manifest: ManifestName,
    /// Seconds since 1970.
    pub(crate) time: i64,
}

impl PendingMarker {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (manifest, time) = name.strip_prefix(PENDING)?.strip_prefix('/')?.rsplit_once('.')?;
        let manifest = ManifestName::parse(&manifest.replacen('-', "/", 1))?;
        let parsed = Self { manifest, time: time.parse().ok()? };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for PendingMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PENDING}/{}.{}", self.manifest.to_string().replace('/', "-"), self.time)
    }
}

/// The name of an empty object which says that a check has found a pack missing or damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DamageMarker(pub(crate) PackId);

impl DamageMarker {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(Self(PackId(hex::decode(name.strip_prefix(DAMAGED)?.strip_prefix('/')?)?)))
    }
}

impl fmt::Display for DamageMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{DAMAGED}/{}", hex::encode(&self.0.0))
    }
}

/// The name of an empty object which says that a prune has begun to delete a backup's manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RemovalMarker(pub(crate) BackupId);

impl RemovalMarker {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        BackupId::parse(name.strip_prefix(REMOVING)?.strip_prefix('/')?).map(Self)
    }
}

impl fmt::Display for RemovalMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{REMOVING}/{}", self.0)
    }
}

/// The name of an empty object which says where the rotating check of the data has stopped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct CheckMarker {
    /// Seconds since 1970.
    pub(crate) time: i64,
    /// The first four bytes of the ID of the next pack.
    pub(crate) next: u32,
}

impl CheckMarker {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (next, time) = name.strip_prefix(CHECKS)?.strip_prefix('/')?.split_once('.')?;
        let parsed =
            Self { time: time.parse().ok()?, next: u32::from_be_bytes(hex::decode(next)?) };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for CheckMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CHECKS}/{:08x}.{}", self.next, self.time)
    }
}
