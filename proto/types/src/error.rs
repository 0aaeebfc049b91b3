//! Errors in words.

use std::error::Error;
use std::iter;

/// The error and its causes on one line: `issue: cannot read CA key /x: permission denied`. A cause
/// that repeats the text before it, or the cause that this text names, is left out.
pub fn chain(error: &dyn Error) -> String {
    let mut links: Vec<String> =
        iter::successors(Some(error), |&e| e.source()).map(ToString::to_string).collect();
    links.dedup_by(|cause, before| before == cause || before.ends_with(&format!(": {cause}")));
    links.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_the_error_names_itself_is_not_repeated() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot connect: {0}")]
        struct ConnectError(#[source] std::io::Error);

        let error = ConnectError(std::io::Error::other("refused"));
        assert_eq!(chain(&error), "cannot connect: refused");
    }
}
