//! The schedule of automatic snapshots. Periods are in UTC, and a week starts on Monday.

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The first Monday after 1970-01-01, in seconds.
const FIRST_MONDAY: i64 = 4 * DAY;

/// How often a scheduled snapshot is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Period {
    /// Every hour.
    Hourly,
    /// Every day.
    Daily,
    /// Every week.
    Weekly,
}

impl Period {
    /// All periods.
    pub const ALL: [Self; 3] = [Self::Hourly, Self::Daily, Self::Weekly];

    /// The period's name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
        }
    }

    /// The start of the period that contains `time`. Both are seconds since 1970.
    #[must_use]
    pub const fn start(self, time: i64) -> i64 {
        let length = match self {
            Self::Hourly => HOUR,
            Self::Daily => DAY,
            Self::Weekly => 7 * DAY,
        };
        time.saturating_sub(time.saturating_sub(FIRST_MONDAY).rem_euclid(length))
    }
}

/// How many snapshots of each period are kept. With zero, none is taken and none is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Schedule {
    /// Hourly snapshots.
    pub hourly: u32,
    /// Daily snapshots.
    pub daily: u32,
    /// Weekly snapshots.
    pub weekly: u32,
}

impl Schedule {
    /// The number of snapshots of `period` to keep.
    #[must_use]
    pub const fn keep(self, period: Period) -> u32 {
        match period {
            Period::Hourly => self.hourly,
            Period::Daily => self.daily,
            Period::Weekly => self.weekly,
        }
    }
}
