//! Counts the boots that ended while the drivers of extensions were loaded, so that a bad one cannot keep the machine
//! from coming up.

use std::path::Path;

use muster_files::PRIVATE_MODE;

use crate::run::{read_text, remove_file, write_file};

/// A single one may be a power cut. A boot entry has three tries.
const LIMIT: u8 = 2;

/// Does the work, unless it has not ended twice in a row for this subject. The call after that tries again.
pub(super) fn unless_crashing<T>(
    file: &Path,
    subject: &str,
    work: impl FnOnce() -> T,
) -> Option<T> {
    let count = read_text(file).strip_suffix(subject).and_then(|count| count.trim().parse().ok());
    let count: u8 = count.unwrap_or_default();
    // A disk that cannot be written costs only this protection.
    let outcome = (count < LIMIT).then(|| {
        write_file(file, format!("{} {subject}", count + 1), PRIVATE_MODE).ok();
        work()
    });
    remove_file(file).ok();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaves the file as it was during the work.
    fn crash(file: &Path, subject: &str) {
        let during = unless_crashing(file, subject, || read_text(file)).unwrap();
        std::fs::write(file, during).unwrap();
    }

    #[test]
    fn only_two_crashes_in_a_row_of_one_subject_skip_the_work_once() {
        let directory = tempfile::tempdir().unwrap();
        let file = &directory.path().join("crashes");
        for (crashed, is_done) in
            [("a", true), ("a", true), ("ba", true), ("bb", true), ("aa", false), ("", true)]
        {
            crashed.chars().for_each(|subject| crash(file, &subject.to_string()));
            assert_eq!(unless_crashing(file, "a", || ()).is_some(), is_done, "{crashed}");
        }
    }
}
