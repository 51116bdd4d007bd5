//! The refusal of a request for a volume or snapshot that the catalog does not have.

use crate::{
    ids::{Target, Volume},
    protocol::message::Refusal,
    snapshot::NoView,
};

impl NoView {
    /// The reply to a request for `volume`.
    pub(crate) fn refusal(self, volume: Volume) -> Refusal {
        match (self, volume.target()) {
            (Self::NotYet, _) => Refusal::NotReady,
            (Self::Gone, Target::Branch(_)) => {
                Refusal::Invalid("the volume was deleted".to_owned())
            }
            (Self::Gone, _) => Refusal::Invalid("the snapshot was deleted".to_owned()),
        }
    }
}
