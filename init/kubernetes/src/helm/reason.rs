//! Helm's error without the values that it may quote. Pure.

use data_encoding::BASE64;
use muster_types::text::sanitize_within;

use super::report::ChartProblem;

/// The failure of a run.
#[derive(Debug)]
pub(super) struct HelmError {
    pub(super) kind: ErrorKind,
    pub(super) reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorKind {
    /// The templates have rendered, and the API lacks a kind of theirs.
    UnknownKind,
    /// A template has called `fail` or `required`.
    FailedTemplate,
    Other,
}

impl HelmError {
    pub(super) const fn other(reason: String) -> Self {
        Self { kind: ErrorKind::Other, reason }
    }

    /// Helm has no codes, so its words must tell the kind. A value may be one of these words.
    pub(super) fn of_output(printed: &str, secrets: &[String]) -> Self {
        let kinds = [
            ("execution error at", ErrorKind::FailedTemplate),
            ("ensure CRDs are installed first", ErrorKind::UnknownKind),
        ];
        let kind = kinds
            .into_iter()
            .find(|(words, _)| printed.contains(words))
            .map_or(ErrorKind::Other, |(_, kind)| kind);
        Self { kind, reason: without(printed, secrets) }
    }
}

impl From<HelmError> for ChartProblem {
    fn from(error: HelmError) -> Self {
        Self::Failed(error.reason)
    }
}

/// Bytes of a reason. Helm names the template and the object before the cause.
const MAX_REASON: usize = 1024;

/// Bytes below which a value is also a part of many words.
const SHORT: usize = 4;

/// Characters that Go's YAML library quotes of a longer value.
const QUOTED_START: usize = 7;

/// Returns one line without the secrets: as they are, line by line, escaped, shortened, and in base64 as a Secret has them.
pub(super) fn without(printed: &str, secrets: &[String]) -> String {
    let mut forms = Vec::new();
    for secret in secrets {
        forms.extend([secret.clone(), BASE64.encode(secret.as_bytes())]);
        for line in secret.lines().chain([secret.as_str()]) {
            let quoted = serde_json::Value::from(line).to_string();
            let escaped = &quoted[1..quoted.len() - 1];
            // Go's JSON also escapes the characters of HTML.
            let of_go =
                escaped.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e");
            forms.extend([line.trim().to_owned(), escaped.to_owned(), of_go]);
        }
        forms.push(secret.chars().take(QUOTED_START).chain("...".chars()).collect());
    }
    let mut is_hidden = vec![false; printed.len()];
    let is_word = |next: Option<char>| next.is_some_and(|c| c.is_alphanumeric() || c == '.');
    for form in forms.iter().filter(|form| form.contains(char::is_alphanumeric)) {
        for (at, _) in printed.match_indices(form) {
            let end = at + form.len();
            let is_alone = !is_word(printed[..at].chars().next_back())
                && !is_word(printed[end..].chars().next());
            if form.len() >= SHORT || is_alone {
                is_hidden[at..end].fill(true);
            }
        }
    }
    let mut shown = String::new();
    for (at, c) in printed.char_indices() {
        match (is_hidden[at], at > 0 && is_hidden[at - 1]) {
            (false, _) => shown.push(c),
            (true, false) => shown.push_str("REDACTED"),
            (true, true) => {}
        }
    }
    sanitize_within(&shown.split_whitespace().collect::<Vec<_>>().join(" "), MAX_REASON)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_does_not_hide_the_kind_of_an_error() {
        let error = HelmError::of_output("execution error at (a.yaml)", &["error".to_owned()]);
        assert_eq!(
            (error.kind, error.reason.contains("error")),
            (ErrorKind::FailedTemplate, false)
        );
    }

    #[test]
    fn no_form_of_a_value_is_left_and_the_rest_is() {
        let secrets =
            ["hunter2é", "a\"b\\c", "first line\nsecond line\n", "1", "", "long-password"]
                .map(str::to_owned);
        let printed =
            "v1: xhunter2éx, aHVudGVyMsOp,\n\"a\\\"b\\\\c\", second line, 1 of 10, `long-pa...`";
        let expected =
            "v1: xREDACTEDx, REDACTED, \"REDACTED\", REDACTED, REDACTED of 10, `REDACTED`";
        assert_eq!(without(printed, &secrets), expected);
        assert_eq!(
            without(r#"it's\"x p\u0026ss"#, &["it's\"x", "p&ss"].map(str::to_owned)),
            "REDACTED REDACTED"
        );
    }
}
