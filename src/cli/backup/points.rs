//! Restore points on the command line: parses `--at`, and lists the windows.

use jiff::{Span, SpanRelativeTo, Timestamp};
use kvstore_backup::BackupTarget;
use kvstore_backup::points::{PointIndex, RestoreTime, format_time};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::OutputArgs;
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, age, print_message};
use serde_json::json;

/// Parses `--at`.
pub(crate) fn restore_time(text: &str) -> Result<RestoreTime, String> {
    parse_time(text, SystemClock.now().as_millis())
}

fn parse_time(text: &str, now_ms: u64) -> Result<RestoreTime, String> {
    let text = text.trim();
    if text == "latest" {
        return Ok(RestoreTime::Latest);
    }

    let time_ms = if text.ends_with("ago") {
        let span = text.parse::<Span>().ok();
        let before =
            span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        before.and_then(|before| u64::try_from(i128::from(now_ms) + before.as_millis()).ok())
    } else {
        text.parse::<Timestamp>().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok())
    };

    time_ms.map(RestoreTime::At).ok_or_else(|| {
        if text.parse::<jiff::civil::DateTime>().is_ok() && text.parse::<Timestamp>().is_err() {
            "the time needs a time of day and a zone, such as 2026-12-28T09:41:00Z for UTC, or 2026-12-28T10:41:00+01:00".to_owned()
        } else {
            "expected a time such as 2026-12-28T09:41:00Z, '5m ago', '1d 2h ago' or latest".to_owned()
        }
    })
}

/// Lists the points of all clusters, and warns of each cluster that has several histories.
pub(super) async fn list_indexes(target: &BackupTarget) -> Result<Vec<PointIndex>> {
    let indexes = PointIndex::list(target, None).await?;
    for index in indexes.iter().filter(|index| index.has_diverged()) {
        print_message(&format!(
            "warning: copies of cluster {} have archived different data, so a restore needs one of:\n{}",
            index.cluster,
            index.describe_histories(target).await
        ));
    }
    Ok(indexes)
}

/// Prints the restorable windows, each with the gap that precedes it.
pub(super) fn list_windows(
    indexes: &[PointIndex],
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let header = ["RESTORABLE FROM", "UNTIL", "POINTS", "GAP BEFORE", "CLUSTER"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];

    for index in indexes {
        let cluster = index.cluster.to_string();
        let mut covered_ms = None;
        for window in index.windows() {
            let gap_ms = covered_ms.map(|covered_ms| window.first_ms.saturating_sub(covered_ms));
            covered_ms = covered_ms.max(Some(window.last_ms));

            if form.is_json() {
                output.json(&json!({
                    "cluster": cluster,
                    "first": format_time(window.first_ms),
                    "last": format_time(window.last_ms),
                    "firstMs": window.first_ms,
                    "lastMs": window.last_ms,
                    "points": window.points,
                }))?;
            }
            rows.push(vec![
                format_time(window.first_ms),
                format_time(window.last_ms),
                window.points.to_string(),
                gap_ms.map_or_else(|| "-".to_owned(), duration),
                cluster.split('-').next().unwrap_or_default().to_owned(),
            ]);
        }
    }
    if form.is_json() { Ok(()) } else { output.table(&rows) }
}

pub(super) fn duration(millis: u64) -> String {
    age(std::time::Duration::from_millis(millis).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_798_450_860_000;

    #[test]
    fn times_are_absolute_or_relative() {
        for (text, seconds_before) in [
            ("2026-12-28T09:41:00Z", 0),
            ("2026-12-28 10:40:00+01:00", 60),
            ("5m ago", 300),
            (" 90 seconds ago ", 90),
            ("1d 2h ago", 93_600),
        ] {
            let expected = RestoreTime::At(NOW_MS - seconds_before * 1_000);
            assert_eq!(parse_time(text, NOW_MS), Ok(expected), "{text}");
        }
        assert_eq!(parse_time("latest", NOW_MS), Ok(RestoreTime::Latest));
    }

    #[test]
    fn ambiguous_times_are_rejected() {
        for text in ["", "5m", "ago", "-5m ago", "1 month ago", "99999d ago", "1798450860", "09:41"]
        {
            assert!(parse_time(text, NOW_MS).expect_err(text).contains("'5m ago'"), "{text}");
        }
        assert!(parse_time("2026-12-28T09:41:00", NOW_MS).expect_err("no zone").contains("zone"));
    }

    proptest! {
        #[test]
        fn printed_times_parse_and_other_text_does_not_panic(time_ms in 0..NOW_MS * 2, text in "[0-9dhms:TZ+. -]{0,24}( ago)?") {
            prop_assert_eq!(parse_time(&format_time(time_ms), NOW_MS), Ok(RestoreTime::At(time_ms)));
            let _ = parse_time(&text, NOW_MS);
        }
    }
}
