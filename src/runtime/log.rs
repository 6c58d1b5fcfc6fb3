//! The log. A thread of its own writes the lines, so that a full pipe behind stderr stops no core.
//!
//! The text form is that of the original Highlander: time, space, message. Nothing here is called
//! per request.

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded};
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;

use crate::base::limits::{LOG_LINE_BYTES_MAX, LOG_LINES_MAX};
use crate::base::text::{is_hidden, plain, shortened};
use crate::base::time::UnixMillis;

/// Severity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Something is lost or does not work.
    Error,
    /// Something is not as it should be.
    Warn,
    /// Information for operators.
    Info,
    /// Information for developers.
    Debug,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `2019/08/29 17:03:43 message`.
    Text,
    /// One JSON object a line: `ts`, `level`, `msg`.
    Json,
}

/// Handle of the log. It is cheap to clone, works from any thread and never blocks.
#[derive(Clone, Debug)]
pub struct Log {
    level: Arc<AtomicU8>,
    format: Format,
    lines: Sender<LogEntry>,
    dropped: Arc<AtomicU64>,
}

#[derive(Debug)]
enum LogEntry {
    Line(String),
    Flush(Sender<()>),
}

impl Log {
    /// Starts the thread that writes to stderr.
    pub fn start(level: Level, format: Format) -> std::io::Result<Log> {
        let (lines, received) = bounded(LOG_LINES_MAX);
        thread::Builder::new().name("log".into()).spawn(move || write_lines(&received))?;
        let level = Arc::new(AtomicU8::new(level as u8));
        Ok(Log { level, format, lines, dropped: Arc::default() })
    }

    /// Writes a line if `level` is enabled. If the log's queue is full, the line is dropped and
    /// counted.
    pub fn write(&self, level: Level, message: &str) {
        // Relaxed: the level guards no other data.
        if level as u8 > self.level.load(Ordering::Relaxed) {
            return;
        }
        let line = format_line(self.format, level, message, &ZonedDateTime::now());
        if self.lines.try_send(LogEntry::Line(line)).is_err() {
            // Relaxed: the count guards no other data.
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn set_level(&self, level: Level) {
        // Relaxed: the level guards no other data.
        self.level.store(level as u8, Ordering::Relaxed);
    }

    pub fn error(&self, message: &str) {
        self.write(Level::Error, message);
    }

    pub fn warn(&self, message: &str) {
        self.write(Level::Warn, message);
    }

    pub fn info(&self, message: &str) {
        self.write(Level::Info, message);
    }

    /// Waits up to a second until all earlier lines have been passed to stderr.
    pub fn flush(&self) {
        let (done, wait) = bounded(1);
        let second = Duration::from_secs(1);
        if self.lines.send_timeout(LogEntry::Flush(done), second).is_ok() {
            let _ = wait.recv_timeout(second);
        }
    }

    /// Number of lines that were dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

fn write_lines(received: &Receiver<LogEntry>) {
    while let Ok(entry) = received.recv() {
        match entry {
            // If stderr fails, there is nowhere to report that.
            LogEntry::Line(line) => drop(std::io::stderr().write_all(line.as_bytes())),
            LogEntry::Flush(done) => drop(done.try_send(())),
        }
    }
}

const TIME_FORMAT: &str = "%Y/%m/%d %H:%M:%S";

/// Formats a moment as the log does, so that an operator can find it there, and names the zone.
pub fn local_time(at: UnixMillis) -> String {
    let at = at.timestamp().to_zoned_datetime(TimeZone::system());
    format!("{} {}", at.strftime(TIME_FORMAT), at.strftime("%Z"))
}

/// Formats a line of the log, with its line end.
pub fn format_line(format: Format, level: Level, message: &str, at: &ZonedDateTime) -> String {
    let message = &shortened(message, LOG_LINE_BYTES_MAX);
    match format {
        Format::Text => format!("{} {}\n", at.strftime(TIME_FORMAT), plain(message)),
        Format::Json => {
            let level = match level {
                Level::Error => "error",
                Level::Warn => "warn",
                Level::Info => "info",
                Level::Debug => "debug",
            };
            let time = at.strftime("%FT%T%.3f%:z");
            let mut line = format!("{{\"ts\":\"{time}\",\"level\":\"{level}\",\"msg\":\"");
            append_escaped(message, &mut line);
            line.push_str("\"}\n");
            line
        }
    }
}

fn append_escaped(text: &str, out: &mut String) {
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            // Writing to a String can't fail.
            control if is_hidden(control) => drop(write!(out, "\\u{:04x}", control as u32)),
            other => out.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stays_one_short_line_of_text_whatever_it_quotes() {
        let message = format!("'\u{202e}\n\u{1b}{}' is bad", "x".repeat(900_000));
        for format in [Format::Text, Format::Json] {
            let line = format_line(format, Level::Warn, &message, &ZonedDateTime::now());
            assert!(line.len() < 2 * LOG_LINE_BYTES_MAX && line.contains("' is bad"));
            assert!(!line.trim_end_matches('\n').contains(is_hidden));
        }
    }

    #[test]
    fn a_line_reads_as_in_the_original_or_as_json() {
        let at = "2019-08-29T17:03:43[+02:00]".parse().expect("it was once");
        let line = format_line(Format::Text, Level::Info, "health tick: 1s", &at);
        assert_eq!(line, "2019/08/29 17:03:43 health tick: 1s\n");
        let line = format_line(Format::Json, Level::Warn, "a \"b\"\\\n\u{1}", &at);
        assert!(line.starts_with("{\"ts\":\"2019-08-29T17:03:43.000+02:00\""), "{line}");
        assert!(line.ends_with("\"level\":\"warn\",\"msg\":\"a \\\"b\\\"\\\\\\n\\u0001\"}\n"));
    }
}
