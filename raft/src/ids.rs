//! Newtypes for the integers of the protocol, so that a term cannot be passed as an index.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $mark:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// The value before the first.
            pub const ZERO: Self = Self(0);

            /// Returns the next value.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// Returns the previous value, saturating at zero.
            #[must_use]
            pub const fn back(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($mark, "{}"), self.0)
            }
        }
    };
}

number!(
    /// An election term, which has at most one leader. Zero before the first election.
    Term,
    "t"
);
number!(
    /// A log index. The first entry has index 1.
    Index,
    "i"
);
number!(
    /// The id of a group member.
    MemberId,
    "n"
);
number!(
    /// The sequence number of a [`Persist`](crate::Persist) effect. Starts at 1 when a node starts.
    Sequence,
    "s"
);
number!(
    /// The number of a leader's heartbeat round within its term. Replies from a quorum confirm the
    /// round, and with it reads and the lease.
    Round,
    "r"
);
number!(
    /// An id derived from a random value chosen at start, so that a member ignores replies meant
    /// for an earlier incarnation. Identifies ReadIndex requests and rebuilds.
    Serial,
    "q"
);
number!(
    /// The driver's id for a request. The effect that completes the request carries it.
    Ticket,
    "#"
);
