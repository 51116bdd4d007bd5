//! The range of sizes that a request allows.

use tonic::Status;

use crate::proto::CapacityRange;

/// Bounds in bytes, of which the first is at most the second.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    required: Option<u64>,
    limit: Option<u64>,
}

impl Capacity {
    pub(super) fn new(range: CapacityRange) -> Result<Self, Status> {
        let bound = |bytes: i64| match u64::try_from(bytes) {
            Ok(bytes) => Ok((bytes > 0).then_some(bytes)),
            Err(_) => Err(Status::invalid_argument("a capacity cannot be negative")),
        };
        let (required, limit) = (bound(range.required_bytes)?, bound(range.limit_bytes)?);
        if limit.is_some() && limit < required {
            return Err(Status::invalid_argument("the required capacity exceeds the limit"));
        }
        Ok(Self { required, limit })
    }

    /// The quota for this range; `None` means no limit.
    pub(super) fn bytes(self) -> Option<u64> {
        self.required.or(self.limit)
    }

    /// Whether a quota of `bytes` is in the range.
    pub(super) fn contains(self, bytes: Option<u64>) -> bool {
        (self.required.unwrap_or(0)..=self.limit.unwrap_or(u64::MAX))
            .contains(&bytes.unwrap_or(u64::MAX))
    }
}
