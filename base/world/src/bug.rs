//! Seeded bugs: deliberate faults that show that the tests and simulations can fail.
//!
//! A crate declares its bugs in its own `bug.rs` with [`seeded_bugs!`](crate::seeded_bugs), and
//! guards each faulty branch with `Bug::Name.is_enabled()`. Without the feature `seeded-bugs`
//! that call is the constant `false`, and the compiler removes the branch.

/// Whether this build can enable seeded bugs.
pub const AVAILABLE: bool = cfg!(feature = "seeded-bugs");

/// One entry in a crate's catalogue of seeded bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name that selects the bug in `PLUMERIA_BUG` and in the simulator.
    pub name: &'static str,
    /// The faulty behaviour.
    pub description: &'static str,
    /// The check that must fail while the bug is enabled.
    pub caught_by: CaughtBy,
}

/// The check that detects a seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaughtBy {
    /// An invariant check of the simulator.
    Simulation,
    /// The test function with this name.
    Test(&'static str),
}

/// Returns whether the environment variable `PLUMERIA_BUG` selects the bug `name`.
#[cfg(feature = "seeded-bugs")]
#[must_use]
pub fn is_seeded(name: &str) -> bool {
    static SELECTED: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    SELECTED.get_or_init(|| crate::test_switches::test_switch("PLUMERIA_BUG")).as_deref()
        == Some(name)
}

/// Returns `false`: this build has no seeded bugs.
#[cfg(not(feature = "seeded-bugs"))]
#[must_use]
pub const fn is_seeded(_: &str) -> bool {
    false
}

/// Declares the seeded bugs of a crate: the enum `Bug` and the `CATALOGUE`.
///
/// Each entry is `Variant("name", "description", caught_by)`. The simulator can select the bugs
/// under `simulated`. Those under `test_only` are selected only through `PLUMERIA_BUG`.
#[macro_export]
macro_rules! seeded_bugs {
    (
        simulated { $($simulated:ident $simulated_entry:tt,)* }
        test_only { $($tested:ident $tested_entry:tt,)* }
    ) => {
        $crate::seeded_bugs!(@define $($simulated $simulated_entry)* $($tested $tested_entry)*);

        impl Bug {
            /// The bugs that the simulator can select.
            pub const ALL: [Self; <[Bug]>::len(&[$(Bug::$simulated),*])] = [$(Self::$simulated),*];
        }
    };
    (@define $($variant:ident($name:literal, $description:literal, $($caught_by:tt)+))*) => {
        /// Every seeded bug of this crate, in the order of [`Bug`].
        pub const CATALOGUE: &[$crate::bug::Entry] = &[$($crate::bug::Entry {
            name: $name,
            description: $description,
            caught_by: $crate::bug::CaughtBy::$($caught_by)+,
        }),*];

        /// A seeded bug of this crate.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = concat!("Faulty behaviour: ", $description, ".")] $variant,)*
        }

        ::std::thread_local! {
            static SELECTED: ::std::cell::Cell<Option<Bug>> =
                const { ::std::cell::Cell::new(None) };
        }

        impl Bug {
            /// Returns the name that selects this bug.
            #[must_use]
            pub const fn name(self) -> &'static str {
                CATALOGUE[self as usize].name
            }

            /// Returns a description of the faulty behaviour.
            #[must_use]
            pub const fn description(self) -> &'static str {
                CATALOGUE[self as usize].description
            }

            /// Enables one bug, or none, on the calling thread.
            ///
            /// Has no effect without the feature `seeded-bugs`.
            pub fn choose(bug: Option<Self>) {
                SELECTED.set(bug);
            }

            /// Returns whether this bug is enabled for this thread or for the process.
            #[inline]
            pub(crate) fn is_enabled(self) -> bool {
                $crate::bug::AVAILABLE
                    && (SELECTED.get() == Some(self) || $crate::bug::is_seeded(self.name()))
            }
        }
    };
}
