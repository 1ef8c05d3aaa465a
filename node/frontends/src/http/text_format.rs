//! Serves metrics in the text format 0.0.4 of Prometheus to clients that prefer it to OpenMetrics.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether the header `Accept` ranks plain text above OpenMetrics.
pub fn is_preferred(headers: &HeaderMap) -> bool {
    let accepted: Vec<&str> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .collect();
    prefers_plain_text(&accepted.join(","))
}

/// Whether this list of media types ranks plain text above OpenMetrics.
pub fn prefers_plain_text(accepted: &str) -> bool {
    let accepted = accepted.to_ascii_lowercase();
    let quality = |kind: &str| {
        let qualities = accepted.split(',').filter_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            (parts.next() == Some(kind)).then(|| {
                parts
                    .find_map(|part| part.strip_prefix("q=")?.parse().ok())
                    .unwrap_or(1.0)
            })
        });
        qualities.fold(0.0, f32::max)
    };
    quality("text/plain").max(quality("text/*")) > quality("application/openmetrics-text")
}

/// Converts OpenMetrics. The samples are the same, but the older format names a counter with its suffix, and has neither
/// units, nor the type `info`, nor a last line.
pub fn convert(open_metrics: &str) -> String {
    let types: BTreeMap<&str, &str> = open_metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .collect();
    let mut text = String::with_capacity(open_metrics.len());
    for line in open_metrics.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            text.extend([line, "\n"]);
            continue;
        };
        let mut words = comment.splitn(3, ' ');
        let (Some(keyword @ ("HELP" | "TYPE")), Some(name), Some(rest)) = (words.next(), words.next(), words.next())
        else {
            continue;
        };
        let suffix = match types.get(name).copied() {
            Some("counter") => "_total",
            Some("info") => "_info",
            _ => "",
        };
        let rest = if (keyword, rest) == ("TYPE", "info") {
            "gauge"
        } else {
            rest
        };
        text.extend(["# ", keyword, " ", name, suffix, " ", rest, "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_prefers_plain_text_gets_it() {
        let prefers = |accept: &str| is_preferred(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]));
        assert!(prefers("text/plain;version=0.0.4") && prefers("application/openmetrics-text; q=0.2, Text/Plain"));
        assert!(!prefers(
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
        ));
        assert!(!prefers("*/*") && !prefers("text/plain;q=0") && !is_preferred(&HeaderMap::new()));
    }

    #[test]
    fn a_counter_is_declared_with_its_suffix() {
        let open =
            "# HELP a_seconds A b.\n# TYPE a_seconds counter\n# UNIT a_seconds seconds\na_seconds_total 1\n# EOF\n";
        assert_eq!(
            convert(open),
            "# HELP a_seconds_total A b.\n# TYPE a_seconds_total counter\na_seconds_total 1\n"
        );
    }
}
