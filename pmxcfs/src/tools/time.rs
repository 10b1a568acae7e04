//! Times as people type and read them.

use anyhow::{Result, anyhow, bail};
use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{DateTime, Time},
};

use crate::memdb::printable;

/// Formats a time in UTC.
pub(super) fn utc(seconds: u32) -> String {
    let time = Timestamp::from_second(seconds.into()).unwrap_or_default();
    time.strftime("%F %TZ").to_string()
}

/// A time in the past, in seconds since 1970.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Result<u32> {
    let shown = printable(text.as_bytes());
    let time = timestamp(text.trim(), now).ok_or_else(|| {
        anyhow!(
            "'{shown}' is not a time; write '10 minutes ago', '14:30', 'yesterday 9:00' or \
             '2026-12-23 14:30', or name a version with --before"
        )
    })?;
    if time > now.timestamp() {
        bail!(
            "'{shown}' is in the future; it is {} here",
            now.strftime("%F %T")
        );
    }
    Ok(u32::try_from(time.as_second()).unwrap_or(0))
}

fn timestamp(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let lower = text.to_lowercase();
    let (first, rest) = lower.split_once(' ').unwrap_or((&lower, ""));
    let on = |day: &ZonedDateTime, time| Some(day.with().time(time).build().ok()?.timestamp());
    match first {
        "now" if rest.is_empty() => return Some(now.timestamp()),
        "yesterday" if rest.is_empty() => return Some(now.yesterday().ok()?.timestamp()),
        "yesterday" => return on(&now.yesterday().ok()?, time_of_day(rest)?),
        "today" if rest.is_empty() => return on(now, Time::midnight()),
        "today" => return on(now, time_of_day(rest)?),
        _ => {}
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return Timestamp::from_second(seconds.parse().ok()?).ok();
    }
    // A number alone is most likely a version.
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time);
    }
    if let Ok(local) = text.parse::<DateTime>() {
        return Some(
            local
                .to_zoned_datetime(now.time_zone().clone())
                .ok()?
                .timestamp(),
        );
    }
    if let Some(time) = time_of_day(text) {
        let today = on(now, time).filter(|time| *time <= now.timestamp());
        return today.or_else(|| on(&now.yesterday().ok()?, time));
    }
    let counted = match first {
        "a" | "an" => format!("1 {rest}"),
        _ => lower.clone(),
    };
    let span = counted.parse::<Span>().ok()?;
    Some(now.checked_sub(span.abs()).ok()?.timestamp())
}

fn time_of_day(text: &str) -> Option<Time> {
    let parse = |format| Time::strptime(format, text.trim()).ok();
    parse("%H:%M:%S").or_else(|| parse("%H:%M"))
}

#[cfg(test)]
mod tests {
    use jiff::tz::{TimeZone, offset};

    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now: Timestamp = "2026-12-23T12:00:00Z".parse().unwrap();
        let now = now.to_zoned_datetime(TimeZone::fixed(offset(2)));
        for (typed, wanted) in [
            ("10 minutes ago", "2026-12-23 11:50:00Z"),
            ("an hour ago", "2026-12-23 11:00:00Z"),
            ("2 Days ago", "2026-12-21 12:00:00Z"),
            ("1h30m", "2026-12-23 10:30:00Z"),
            ("9:05", "2026-12-23 07:05:00Z"),
            ("23:00:10", "2026-12-22 21:00:10Z"),
            ("yesterday", "2026-12-22 12:00:00Z"),
            ("yesterday 9:00", "2026-12-22 07:00:00Z"),
            ("today", "2026-12-22 22:00:00Z"),
            ("2026-12-01", "2026-11-30 22:00:00Z"),
            ("2026-12-01 14:30", "2026-12-01 12:30:00Z"),
            ("2026-12-01 14:30:07Z", "2026-12-01 14:30:07Z"),
            ("@951782400", "2000-02-29 00:00:00Z"),
        ] {
            assert_eq!(utc(parse(typed, &now).expect(typed)), wanted, "{typed}");
        }
        for bad in [
            "",
            "812",
            "20261201",
            "soon",
            "2027-01-01",
            "today 15:00",
            "25:00",
        ] {
            parse(bad, &now).expect_err(bad);
        }
    }
}
