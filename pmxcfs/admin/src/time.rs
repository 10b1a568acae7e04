//! Times as people type and read them.

use anyhow::{Result, anyhow, bail};
use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{Date, Time},
    tz::{Offset, TimeZone},
};
use pmxcfs_core::memdb::printable;

/// Formats a time in UTC.
#[must_use]
pub fn utc(seconds: u32) -> String {
    let time = Timestamp::from_second(seconds.into()).unwrap_or_default();
    time.strftime("%F %TZ").to_string()
}

/// A time in the past, in seconds since 1970.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Result<u32> {
    let shown = printable(text.as_bytes());
    let time = timestamp(text.trim(), now).ok_or_else(|| {
        anyhow!(
            "'{shown}' is not a time; write '10 minutes ago', '14:30', 'yesterday 9am' or \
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

/// Dates as people type them, and as `date`, mail and the journal print them.
const DATES: [&str; 6] = [
    "%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d %b %Y", "%b %d %Y", "%B %d %Y",
];
const TIMES: [&str; 5] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%p", "%I:%M%p", "%I%p"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

fn timestamp(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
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
    let lower = text.to_lowercase();
    let counted = match lower.split_once(' ') {
        Some(("a" | "an", rest)) => format!("1 {rest}"),
        _ => lower.clone(),
    };
    match lower.as_str() {
        "now" => Some(now.timestamp()),
        "yesterday" => Some(now.yesterday().ok()?.timestamp()),
        _ => of_calendar(&lower, now).or_else(|| {
            let span = counted.parse::<Span>().ok()?;
            Some(now.checked_sub(span.abs()).ok()?.timestamp())
        }),
    }
}

/// A day, a time of day or both, with or without a zone.
fn of_calendar(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let own_zone = now.strftime("%Z").to_string().to_lowercase();
    let (mut zone, mut time, mut day) = (None, None, Vec::new());
    for word in words(text) {
        if let Some(found) = time_of_day(&word).filter(|_| time.is_none()) {
            time = Some(found);
        } else if let Some(offset) = offset(&word) {
            zone = Some(TimeZone::fixed(offset));
        } else if word != own_zone && word != "at" {
            day.push(word);
        }
    }
    if day.len() > 1 && WEEKDAYS.contains(&day[0].as_str()) {
        day.remove(0);
    }
    let zone = zone.unwrap_or_else(|| now.time_zone().clone());
    let today = now.timestamp().to_zoned_datetime(zone.clone()).date();
    let on = |date: Date| {
        let local = date.to_datetime(time.unwrap_or(Time::midnight()));
        Some(local.to_zoned_datetime(zone.clone()).ok()?.timestamp())
    };
    let past = |date| on(date).filter(|time| *time <= now.timestamp());
    let date = |text: &str| {
        let date = DATES.iter().find_map(|it| Date::strptime(it, text).ok());
        date.filter(|date| date.year() >= 1970)
    };
    match day.join(" ").as_str() {
        "" => time.and(past(today).or_else(|| on(today.yesterday().ok()?))),
        "today" => on(today),
        "yesterday" => on(today.yesterday().ok()?),
        day => date(day).and_then(on).or_else(|| {
            let mut years = [today.year(), today.year() - 1].into_iter();
            years.find_map(|year| past(date(&format!("{day} {year}"))?))
        }),
    }
}

/// Splits a text so that the day, the time and the zone are words of their own.
fn words(text: &str) -> Vec<String> {
    let text = text
        .replace(',', " ")
        .replace(" am", "am")
        .replace(" pm", "pm");
    let mut words = Vec::new();
    for mut word in text.split_whitespace() {
        let is_date = |date: &str| date.ends_with(|last: char| last.is_ascii_digit());
        if let Some((date, time)) = word
            .split_once('t')
            .filter(|it| is_date(it.0) && it.1.contains(':'))
        {
            words.push(date.to_owned());
            word = time;
        }
        let has_time = word.contains(':') && word.starts_with(|first: char| first.is_ascii_digit());
        let zone = word.find(['z', '+', '-', 'u']).filter(|_| has_time);
        let (time, zone) = word.split_at(zone.unwrap_or(word.len()));
        words.extend(
            [time, zone]
                .into_iter()
                .filter(|it| !it.is_empty())
                .map(String::from),
        );
    }
    words
}

fn time_of_day(word: &str) -> Option<Time> {
    match word {
        "noon" => Time::new(12, 0, 0, 0).ok(),
        "midnight" => Some(Time::midnight()),
        _ => TIMES.iter().find_map(|it| Time::strptime(it, word).ok()),
    }
}

/// `Z`, `UTC`, `+0100`, `-05:00` or `UTC+1`.
fn offset(word: &str) -> Option<Offset> {
    let names = ["z", "utc", "gmt"].into_iter();
    let rest = names
        .filter_map(|it| word.strip_prefix(it))
        .next()
        .unwrap_or(word);
    let (sign, digits) = match rest.split_at_checked(1) {
        None if rest.is_empty() => return Some(Offset::UTC),
        Some(("+", digits)) => (1, digits.replace(':', "")),
        Some(("-", digits)) => (-1, digits.replace(':', "")),
        _ => return None,
    };
    let number = i32::from(digits.parse::<u16>().ok()?);
    let (hours, minutes) = match digits.len() {
        1 | 2 => (number, 0),
        3 | 4 => (number / 100, number % 100),
        _ => return None,
    };
    let seconds = (hours < 24 && minutes < 60).then_some(hours * 3600 + minutes * 60)?;
    Offset::from_seconds(sign * seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now: Timestamp = "2026-12-23T12:00:00Z".parse().unwrap();
        let now = now.to_zoned_datetime(TimeZone::fixed(jiff::tz::offset(2)));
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
            ("2026-12-22 9:00", "2026-12-22 07:00:00Z"),
            ("2026-12-22T09:00", "2026-12-22 07:00:00Z"),
            ("yesterday 9am", "2026-12-22 07:00:00Z"),
            ("yesterday at 9:30 PM", "2026-12-22 19:30:00Z"),
            ("12am", "2026-12-22 22:00:00Z"),
            ("yesterday noon", "2026-12-22 10:00:00Z"),
            ("22:58:12Z", "2026-12-22 22:58:12Z"),
            ("11:58 UTC", "2026-12-23 11:58:00Z"),
            ("2026-12-22 9:00:01 UTC", "2026-12-22 09:00:01Z"),
            ("2026-12-22 9:00 +0100", "2026-12-22 08:00:00Z"),
            (
                "2026-12-22 09:00:00.123456789 -05:30",
                "2026-12-22 14:30:00Z",
            ),
            ("9:00+01:00", "2026-12-23 08:00:00Z"),
            ("Tue Dec 22 09:00:01 UTC 2026", "2026-12-22 09:00:01Z"),
            ("Tue Dec  1 09:00:01 PM UTC 2026", "2026-12-01 21:00:01Z"),
            ("Tue, 22 Dec 2026 09:00:01 +0100", "2026-12-22 08:00:01Z"),
            ("Tue 2026-12-22 09:00:01 UTC", "2026-12-22 09:00:01Z"),
            ("Dec 22 09:00:01", "2026-12-22 07:00:01Z"),
            ("Dec 24 09:00:01", "2025-12-24 07:00:01Z"),
            ("22.12.2026 9:00", "2026-12-22 07:00:00Z"),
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
            "9:00 EST",
            "9:00 10:00",
            "13pm",
            "UTC",
            "2026-02-30 9:00",
            "9:00 +2500",
        ] {
            parse(bad, &now).expect_err(bad);
        }
    }
}
