//! Metrics in the text format of Prometheus, version 0.0.4.
//!
//! Label values come from clients: they are escaped, and bytes that are not UTF-8 are replaced.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt::{self, Write as _};
use std::hash::{BuildHasher as _, RandomState};

use crate::base::text::is_hidden;

/// Value of the answer's `Content-Type`.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// The value only rises, and starts anew with the process.
    Counter,
    Gauge,
    Histogram,
}

/// The text of a metrics response, built one metric family at a time.
#[derive(Debug, Default)]
pub struct Exposition(String);

/// A metric family (all series of one metric name) that is being written.
pub struct Family<'e> {
    name: &'static str,
    text: &'e mut String,
    /// Hashes of the label sets so far. Prometheus rejects the whole text if one comes twice.
    seen: HashSet<u64>,
    hasher: RandomState,
}

impl Exposition {
    /// Begins a family. `help` is one sentence.
    pub fn family(&mut self, name: &'static str, kind: MetricKind, help: &str) -> Family<'_> {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let help = Escaped { text: help.into(), quotes: false };
        // Writing to a String can't fail.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        Family { name, text: &mut self.0, seen: HashSet::new(), hasher: RandomState::new() }
    }

    /// Adds a family of one sample without labels.
    pub fn single(&mut self, name: &'static str, kind: MetricKind, help: &str, value: f64) {
        self.family(name, kind, help).sample(&[], value);
    }

    pub fn into_text(self) -> String {
        self.0
    }
}

impl Family<'_> {
    /// Adds a sample, unless one with these labels exists. Duplicates can arise because label
    /// values that differ only in invalid UTF-8 are printed alike.
    pub fn sample(&mut self, labels: &[(&str, Cow<'_, str>)], value: f64) {
        self.sample_with_suffix("", labels, value);
    }

    /// Adds a histogram. `ends` are the upper bounds of all `buckets` but the last, and `sum` is
    /// the sum of all values.
    pub fn histogram(&mut self, label: (&str, &str), ends: &[f64], buckets: &[u64], sum: f64) {
        let mut labels = vec![(label.0, Cow::from(label.1))];
        let mut count = 0;
        let ends = ends.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (end, bucket) in ends.zip(buckets) {
            count += bucket;
            labels.push(("le", end.into()));
            self.sample_with_suffix("_bucket", &labels, count as f64);
            labels.pop();
        }
        self.sample_with_suffix("_sum", &labels, sum);
        self.sample_with_suffix("_count", &labels, count as f64);
    }

    fn sample_with_suffix(&mut self, suffix: &str, labels: &[(&str, Cow<'_, str>)], value: f64) {
        let begin = self.text.len();
        self.text.push_str(self.name);
        let name_end = self.text.len();
        self.text.push_str(suffix);
        for (place, (name, text)) in labels.iter().enumerate() {
            let sign = if place == 0 { '{' } else { ',' };
            let text = Escaped { text: text.clone(), quotes: true };
            let _ = write!(self.text, "{sign}{name}=\"{text}\"");
        }
        // Skip a duplicate label set. With 100 000 samples, a 64-bit hash collision is negligible.
        if !self.seen.insert(self.hasher.hash_one(&self.text[name_end..])) {
            return self.text.truncate(begin);
        }
        let end = if labels.is_empty() { "" } else { "}" };
        // Rust prints the shortest digits that are read as the same number.
        let _ = writeln!(self.text, "{end} {value}");
    }
}

/// Displays a label value or help text with the escapes of the text format.
struct Escaped<'t> {
    text: Cow<'t, str>,
    /// Whether to escape double quotes too, as label values require.
    quotes: bool,
}

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for sign in self.text.chars() {
            match sign {
                '\\' => f.write_str("\\\\")?,
                '\n' => f.write_str("\\n")?,
                '"' if self.quotes => f.write_str("\\\"")?,
                // The format has no escape for these characters, so write Rust's, with its
                // backslash escaped.
                sign if is_hidden(sign) => write!(f, "\\{}", sign.escape_default())?,
                sign => f.write_char(sign)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_in_a_label_moves_a_terminal() {
        let mut exposition = Exposition::default();
        let mut family = exposition.family("a", MetricKind::Gauge, "A.");
        family.sample(&[("x", "\u{1b}\r\u{202e}".into())], 1.0);
        assert!(exposition.into_text().contains(r#"a{x="\\u{1b}\\r\\u{202e}"} 1"#));
    }

    #[test]
    fn a_histogram_counts_what_is_at_most_so_large() {
        let mut exposition = Exposition::default();
        let mut family = exposition.family("a_seconds", MetricKind::Histogram, "How long.");
        family.histogram(("of", "x"), &[0.0005, 1.0], &[1, 2, 4], 0.75);
        family.histogram(("of", "y"), &[0.0005, 1.0], &[0, 0, 0], 0.0);
        let expected = "# HELP a_seconds How long.\n# TYPE a_seconds histogram\n\
                        a_seconds_bucket{of=\"x\",le=\"0.0005\"} 1\n\
                        a_seconds_bucket{of=\"x\",le=\"1\"} 3\n\
                        a_seconds_bucket{of=\"x\",le=\"+Inf\"} 7\n\
                        a_seconds_sum{of=\"x\"} 0.75\na_seconds_count{of=\"x\"} 7\n\
                        a_seconds_bucket{of=\"y\",le=\"0.0005\"} 0\n\
                        a_seconds_bucket{of=\"y\",le=\"1\"} 0\n\
                        a_seconds_bucket{of=\"y\",le=\"+Inf\"} 0\n\
                        a_seconds_sum{of=\"y\"} 0\na_seconds_count{of=\"y\"} 0\n";
        assert_eq!(exposition.into_text(), expected);
    }

    #[test]
    fn families_stand_as_prometheus_reads_them() {
        let mut exposition = Exposition::default();
        exposition.single("a_total", MetricKind::Counter, "How many.", 3.0);
        let mut family = exposition.family("b_bytes", MetricKind::Gauge, "A \\ and\na line.");
        family.sample(&[("x", "1".into()), ("y", "".into())], 0.25);
        family.sample(&[("x", "a\"b\\c\nd".into()), ("y", String::from_utf8_lossy(b"\xff"))], 1e15);
        family.sample(&[("x", "1".into()), ("y", "".into())], 7.0);
        let expected = "# HELP a_total How many.\n# TYPE a_total counter\na_total 3\n\
                        # HELP b_bytes A \\\\ and\\na line.\n# TYPE b_bytes gauge\n\
                        b_bytes{x=\"1\",y=\"\"} 0.25\n\
                        b_bytes{x=\"a\\\"b\\\\c\\nd\",y=\"\u{fffd}\"} 1000000000000000\n";
        assert_eq!(exposition.into_text(), expected);
    }
}
