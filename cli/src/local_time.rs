//! Reads and shows times in the user's time zone.

use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};

/// Formats seconds since 1970, in a way that [`parse_past`] reads.
pub(crate) fn format(time: i64) -> String {
    format_in(time, TimeZone::system())
}

fn format_in(time: i64, zone: TimeZone) -> String {
    match Timestamp::from_second(time) {
        Ok(time) => time.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S %z").to_string(),
        Err(_) => client::format_time(time),
    }
}

/// Parses a time as `date --date` does, or an age such as `12h`. It must not be after `now`. Both are in seconds since 1970.
pub(crate) fn parse_past(text: &str, now: i64) -> Result<i64, String> {
    let now = Timestamp::from_second(now).map_err(|error| error.to_string())?;
    parse_at(text, &now.to_zoned_datetime(TimeZone::system()))
}

fn parse_at(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    // `date` takes such a letter for a military time zone.
    if let Ok(age) = humantime::parse_duration(text) {
        return Ok(now.timestamp().as_second().saturating_sub_unsigned(age.as_secs()));
    }
    // For `date`, both mean the present time of day.
    let is_day = ["today", "yesterday"].contains(&&*text.trim().to_lowercase());
    let text = &if is_day { format!("{text} 00:00") } else { text.to_owned() };
    let examples =
        r#"write it as "yesterday 17:00", "last monday", "2 hours ago" or "2030-01-31 09:30""#;
    let parsed = parse_datetime::parse_datetime_at_date(now.clone(), text).ok();
    let parsed = parsed.filter(|_| !text.trim().is_empty());
    let time = parsed.and_then(|it| Some(it.as_zoned()?.timestamp().as_second()));
    let time = time.ok_or_else(|| format!("this is no time: {examples}"))?;
    if time > now.timestamp().as_second() {
        let shown = format_in(time, now.time_zone().clone());
        return Err(format!("{shown} is in the future: {examples}"));
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use jiff::tz::{TimeZone, offset};

    use super::*;

    #[test]
    fn times_are_read_in_the_zone_of_the_user() {
        let zone = TimeZone::fixed(offset(2));
        // A Thursday.
        let now =
            "2030-01-31T08:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone.clone());
        for (text, expected) in [
            ("yesterday 17:00", "2030-01-30 17:00:00"),
            ("today", "2030-01-31 00:00:00"),
            ("yesterday", "2030-01-30 00:00:00"),
            ("9:30", "2030-01-31 09:30:00"),
            ("2 hours ago", "2030-01-31 08:00:00"),
            ("12h", "2030-01-30 22:00:00"),
            ("last monday", "2030-01-28 00:00:00"),
            ("2030-01-15", "2030-01-15 00:00:00"),
            ("2030-01-15T12:00:00Z", "2030-01-15 14:00:00"),
            ("2030-01-15 14:00:00 +0200", "2030-01-15 14:00:00"),
        ] {
            let time = parse_at(text, &now).unwrap();
            assert_eq!(format_in(time, zone.clone()), format!("{expected} +0200"), "{text}");
        }
        for text in ["", "soon", "17:00", "tomorrow"] {
            assert!(parse_at(text, &now).is_err(), "{text}");
        }
    }
}
