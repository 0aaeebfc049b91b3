//! Turns the bytes of a user's file into text.

use std::io;

use encoding_rs::UTF_8;

/// A file that is not text. The message does not quote it: it may have secrets.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8; save the file as UTF-8")]
pub struct NotText {
    line: usize,
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8, or the encoding that a byte order mark names: Windows PowerShell writes UTF-16. Drops the mark.
pub fn decode_text(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(NotText { line: valid.split('\n').count() });
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_names_the_encoding_and_nothing_is_guessed() {
        let (text, marked) = ("a: caf\u{e9}\r\n", "\u{feff}a: caf\u{e9}\r\n");
        let utf16 =
            |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<_>>();
        for bytes in [text.into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
        {
            assert_eq!(decode_text(&bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode_text(b"a: b\n# caf\xE9\n"), Err(NotText { line: 2 }));
        assert_eq!(decode_text(&[0xFF, 0xFE, b'a']), Err(NotText { line: 1 }));
    }
}
