//! Fuzz target for the output of processes: its time, the selection of lines, and reading them. See
//! `muster_fuzz`.

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::UnixMillis;

use super::timestamp::line_time;
use super::{LogConfig, LogFilter, ProcessLog};

#[test]
fn log_lines() {
    let seeds = [
        b"2026-01-01T00:00:00Z one\n2026-01-01T00:00:01Z two\n".to_vec(),
        b"{\"ts\":\"2026-01-01T02:00:00.500+0200\"}\nnot ended".to_vec(),
        b"I0101 00:00:00.500000    1 kubelet.go:1] one\n".to_vec(),
    ];
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("log");
    target("log_lines").seeds(seeds).memory(1 << 20, 64).run(move |bytes| {
        std::fs::write(&path, bytes).expect("the log is written");
        let log = ProcessLog::new(LogConfig { path: path.clone(), max_bytes: 1 << 20, keep: 1 });
        let read = |selection: &LogFilter| {
            let mut reader = log
                .reader(selection)
                .and_then(super::LogFileReader::until_present_end)
                .expect("the file exists");
            let mut all = Vec::new();
            while let Some(piece) = reader.read().expect("a file is read") {
                all.extend(piece.text);
            }
            all
        };
        assert_eq!(read(&LogFilter::default()), bytes);
        let last = read(&LogFilter { tail: Some(1), ..LogFilter::default() });
        assert!(bytes.ends_with(&last));
        let since = Some(UnixMillis::from_millis(1_767_225_601_000));
        assert!(bytes.ends_with(&read(&LogFilter { since, ..LogFilter::default() })));
        match line_time(bytes, jiff::Timestamp::UNIX_EPOCH) {
            Some(_) => FuzzVerdict::Accepted,
            None => refused("the first line states no time"),
        }
    });
}
