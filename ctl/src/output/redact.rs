//! Removes secrets from text for people. Knows only the form of a token or a key of age, not whether it is valid.

/// Number of characters after a dot that count as a token's secret. It has 38, but some may be
/// lost.
const MIN_SECRET_LEN: usize = 32;

const PRIVATE_AGE_KEY: &str = "AGE-SECRET-KEY-";

/// A post-quantum public key of age is no secret, but has 1,959 characters.
const LONG_AGE_KEY: &str = "age1pq1";
const SHOWN_OF_LONG_KEY: usize = 16;

/// Removes the secrets of tokens and the keys of age that were given as some other argument.
pub(crate) fn redact_secrets(text: &str) -> String {
    redact_tokens(&redact_age_keys(text))
}

fn redact_age_keys(text: &str) -> String {
    let ends = |c: char| !c.is_ascii_alphanumeric() && c != '-';
    let mut shown = String::new();
    for piece in text.split_inclusive(ends) {
        let (word, rest) = piece.split_at(piece.find(ends).unwrap_or(piece.len()));
        let kept = match word.find(PRIVATE_AGE_KEY) {
            Some(start) => start + PRIVATE_AGE_KEY.len(),
            None if word.starts_with(LONG_AGE_KEY) => word.len().min(SHOWN_OF_LONG_KEY),
            None => word.len(),
        };
        shown.push_str(&word[..kept]);
        if kept < word.len() {
            shown.push('…');
        }
        shown.push_str(rest);
    }
    shown
}

/// Removes the secret of a token that was given as some other argument. A truncated repetition of
/// the secret is removed too.
fn redact_tokens(text: &str) -> String {
    let ends = |c: char| c.is_whitespace() || "'\"`,;:/)".contains(c);
    let split = |piece: &str| piece.find(ends).unwrap_or(piece.len());
    let words = text.split('.').skip(1).map(|piece| &piece[..split(piece)]);
    let secrets: Vec<&str> = words.filter(|word| word.chars().count() >= MIN_SECRET_LEN).collect();
    let mut pieces = text.split('.');
    let mut shown = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (word, rest) = piece.split_at(split(piece));
        let is_secret = !word.is_empty() && secrets.iter().any(|secret| secret.starts_with(word));
        shown.push('.');
        shown.push_str(if is_secret { "…" } else { word });
        shown.push_str(rest);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_no_private_key_of_age_and_only_the_start_of_a_long_public_one() {
        let (key_file, public) = muster_age::generate_key();
        let expected = format!("read '# public key: {}…\nAGE-SECRET-KEY-…\n'", &public[..16]);
        assert_eq!(redact_secrets(&format!("read '{key_file}'")), expected);
        for same in
            [&expected, "begins with AGE-SECRET-KEY-; or age1pq1…", "age1ql3z7hjy54pw3hyww5"]
        {
            assert_eq!(redact_secrets(same), same);
        }
    }

    #[test]
    fn an_error_does_not_show_the_secret_of_a_token() {
        let secret = "a2".repeat(19);
        for (around, shown) in [
            (["'", "'"], "'abc.…'"),
            (["\"", "\" is no name"], "\"abc.…\" is no name"),
            (["read /", "/context.yaml: not found"], "read /abc.…/context.yaml: not found"),
            (["look up ", ":50000"], "look up abc.…:50000"),
            (["", ""], "abc.…"),
        ] {
            let [before, after] = around;
            assert_eq!(redact_tokens(&format!("{before}abc.{secret}{after}")), shown);
        }
        let twice = format!("'abc.{secret}': \"abc.{}\" is no role, such as a.b", &secret[..9]);
        assert_eq!(redact_tokens(&twice), "'abc.…': \"abc.…\" is no role, such as a.b");
        for same in ["", ".", "10.0.0.1:50000. See `cp-1.example`…", secret.as_str()] {
            assert_eq!(redact_tokens(same), same);
        }
        assert_eq!(
            redact_tokens(&format!("a.{}", &secret[..MIN_SECRET_LEN - 1])).len(),
            MIN_SECRET_LEN + 1
        );
    }
}
