//! The YAML parser for texts that may be larger than a configuration.
//!
//! `saphyr_parser` keeps all tokens of a flow collection in memory, up to 200 bytes for each byte of JSON. This fork of it
//! does not. It also refuses texts that a stored configuration may have, such as control characters, so it does not read those.

use granit_parser::{Event, Parser, ScanError, Span};

/// Returns the events of a text, in memory that does not grow with it.
pub(super) fn stream(text: &str) -> impl Iterator<Item = Result<(Event<'_>, Span), ScanError>> {
    Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false })
}
