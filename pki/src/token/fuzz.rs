//! Fuzz targets of tokens and their ids (see `muster_fuzz`).

use muster_fuzz::{FuzzVerdict, refused, target};

use super::{Token, TokenId, TokenVerifier};

/// Token of 32 distinct characters with a valid checksum.
const TOKEN: &str = "abcdefghij.abcdefghijklmnopqrstuvwxyz234567d7zwmh";

#[test]
fn token() {
    target("token").longest(128).seed(TOKEN).run(|bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return refused("not text") };
        match text.parse::<Token>() {
            Ok(token) => {
                assert_eq!(*token.expose(), text, "two spellings of one value");
                assert_eq!(
                    TokenVerifier::from_bytes(&token.verifier().to_bytes()),
                    Ok(token.verifier())
                );
                assert_eq!(token.id().as_str().parse(), Ok(token.id().clone()));
                FuzzVerdict::Accepted
            }
            Err(error) => {
                check_redaction(text);
                refused(error)
            }
        }
    });
}

/// Checks that the error for a text repeats no twelve bytes of its secret.
fn check_redaction(text: &str) {
    let quoted = |bytes: &[u8], at: usize| {
        let error = str::from_utf8(bytes).ok()?.parse::<Token>().err()?;
        let shown = format!("{error} {error:?}");
        shown.contains(str::from_utf8(&bytes[at..][..12]).ok()?).then_some(shown)
    };
    let secret = text.find('.').map_or(0, |dot| dot + 1);
    for at in secret..text.len().saturating_sub(11) {
        // libFuzzer copies the error's own words into the input. Only a quotation changes with it.
        let mut changed = text.as_bytes().to_vec();
        changed[at + 6] ^= 1;
        assert_eq!(quoted(text.as_bytes(), at).and_then(|_| quoted(&changed, at)), None);
    }
}

#[test]
fn token_id() {
    target("token_id").longest(64).seed("abcdefgh27").run(|bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return refused("not text") };
        match text.parse::<TokenId>() {
            Ok(id) => {
                assert_eq!((id.as_str(), text.len()), (text, 10));
                FuzzVerdict::Accepted
            }
            Err(error) => refused(error),
        }
    });
}
