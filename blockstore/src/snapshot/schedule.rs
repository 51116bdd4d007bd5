//! The schedule of automatic snapshots. Periods are in UTC, and a week starts on Monday.

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The first Monday after 1970-01-01, in seconds.
const FIRST_MONDAY: i64 = 4 * DAY;

/// The scheduled snapshots of one period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Series {
    /// One in every 15 minutes.
    QuarterHourly,
    /// One in every hour.
    Hourly,
    /// One in every day.
    Daily,
    /// One in every week.
    Weekly,
}

impl Series {
    /// All series, from the shortest period to the longest.
    pub const ALL: &[Self] = &[Self::QuarterHourly, Self::Hourly, Self::Daily, Self::Weekly];

    /// The series of `period`.
    #[must_use]
    pub const fn of(period: Period) -> Self {
        match period {
            Period::Hourly => Self::Hourly,
            Period::Daily => Self::Daily,
            Period::Weekly => Self::Weekly,
        }
    }

    /// The inverse of [`Self::of`].
    pub(super) fn period(self) -> Option<Period> {
        Period::ALL.into_iter().find(|period| Self::of(*period) == self)
    }

    /// The name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::QuarterHourly => "quarter-hourly",
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
        }
    }

    /// The start of the period that contains `time`. Both are seconds since 1970.
    #[must_use]
    pub const fn start(self, time: i64) -> i64 {
        let length = match self {
            Self::QuarterHourly => HOUR / 4,
            Self::Hourly => HOUR,
            Self::Daily => DAY,
            Self::Weekly => 7 * DAY,
        };
        time.saturating_sub(time.saturating_sub(FIRST_MONDAY).rem_euclid(length))
    }
}

/// The periods of a [`Schedule`]. [`Series`] also has the one of 15 minutes.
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
        Series::of(self).name()
    }

    /// The start of the period that contains `time`. Both are seconds since 1970.
    #[must_use]
    pub const fn start(self, time: i64) -> i64 {
        Series::of(self).start(time)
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
