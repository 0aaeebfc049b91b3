//! References to secrets, such as `password: !env PASSWORD`, in the files on an operator's machine.
//!
//! A reference is a YAML tag. The reader refuses every tag, so no stored text has one. A value takes the place of its
//! reference within the same line, so comments and line numbers stay. The caller reads variables and files.

mod secret_field;
mod substitute;

use std::fmt;
use std::ops::Range;

use muster_types::text::quoted;
use saphyr_parser::{Event, Parser, ScalarStyle, Span};

use self::secret_field::SecretField;
use super::limits::MAX_BYTES;
use super::problem::{ConfigError, Problems};
use super::tree::{self, MERGE_KEY, REFERENCE_TAGS};

/// Most references of a file. Each may parse a whole file of secrets.
const MAX_REFERENCES: usize = 1024;

/// Begins the text that stands for a reference while its field is determined. Its number follows.
const MARKER: &str = "muster-reference-";

const NOT_SECRET: &str = "cannot be a reference: Muster would show its value. Only secret fields and the values of \
                          charts take one";

/// The place of a reference's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueSource<'a> {
    Variable(&'a str),
    /// The path as it was written.
    File(&'a str),
    /// The one file that the command line names.
    SecretsFile,
}

impl fmt::Display for ValueSource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variable(name) => write!(f, "the variable {name}"),
            Self::File(path) => write!(f, "the file {}", quoted(path)),
            Self::SecretsFile => f.write_str("the file of --secrets-file"),
        }
    }
}

/// Returns the text with the value of each reference in its place. `read` returns a source's text, or a sentence about
/// why there is none. It is never called for a field that Muster shows.
///
/// # Errors
/// Each reference that cannot be resolved, without any value. The result is not checked.
pub fn resolve_references(
    text: &str,
    mut read: impl FnMut(ValueSource<'_>) -> Result<String, String>,
) -> Result<String, ConfigError> {
    replace(text, |reference, field| {
        let source = reference.source();
        let content = read(source)?;
        let value = match reference.yaml_key() {
            Some(key) => substitute::of_yaml(&content, key, field),
            None => substitute::of_text(&content, field),
        };
        value.map_err(|why| format!("{source} {why}"))
    })
}

/// Like [`resolve_references`], with a made-up value that each field accepts.
///
/// # Errors
/// Each reference that no value could make valid.
pub fn with_placeholders(text: &str) -> Result<String, ConfigError> {
    replace(text, |reference, field| {
        Ok(substitute::placeholder(field, reference.yaml_key().is_some()))
    })
}

/// Returns true if the text has a reference, valid or not.
pub fn has_references(text: &str) -> bool {
    !find(text).is_empty()
}

/// Returns the paths that the references name, as they were written.
pub fn referenced_files(text: &str) -> Vec<String> {
    let references = find(text).into_iter();
    let of_files = references.filter(|one| matches!(one.source(), ValueSource::File(_)));
    of_files.map(|one| one.argument).collect()
}

struct Reference {
    tag: &'static str,
    argument: String,
    /// Has the anchor too, if there is one.
    span: Span,
    /// It is the value of `<<`.
    is_merged: bool,
}

impl Reference {
    fn source(&self) -> ValueSource<'_> {
        match self.tag {
            "!env" | "!env-yaml" => ValueSource::Variable(&self.argument),
            "!file" | "!file-yaml" => ValueSource::File(&self.argument),
            _ => ValueSource::SecretsFile,
        }
    }

    /// Returns the key of the value in its source. `None` if the source is plain text.
    fn yaml_key(&self) -> Option<&str> {
        match self.source() {
            ValueSource::SecretsFile => Some(&self.argument),
            _ => self.tag.ends_with("-yaml").then_some(substitute::WHOLE_DOCUMENT),
        }
    }

    /// Returns its bytes in `text`, whose lines begin at `line_starts`.
    fn range(&self, text: &str, line_starts: &[usize]) -> Option<Range<usize>> {
        let Span { start, end } = self.span;
        let line = *line_starts.get(start.line().checked_sub(1)?)?;
        let offsets = text[line..].char_indices().map(|(at, _)| line + at).chain([text.len()]);
        let offset = |column| offsets.clone().nth(column);
        let range = offset(start.col())?..offset(end.col())?;
        let is_whole =
            start.line() == end.line() && text.get(range.clone())?.starts_with(['!', '&']);
        is_whole.then_some(range)
    }

    /// The error does not repeat the argument: a shell may have replaced `$NAME` by the secret.
    fn check(&self, field: SecretField) -> Result<(), String> {
        let tag = self.tag;
        let is_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        match self.source() {
            ValueSource::Variable(name) if !is_name(name) => {
                Err(format!("{tag} needs the name of a variable, without `$`: {tag} DB_PASSWORD"))
            }
            ValueSource::File("") => Err(format!("{tag} needs a path: {tag} secrets/database")),
            _ if self.argument.is_empty() => Err(format!("{tag} needs a key: {tag} db.password")),
            _ if field == SecretField::ChartMapping && self.yaml_key().is_none() => {
                Err(format!("must be a mapping, and {tag} gives a text: write {tag}-yaml"))
            }
            _ => Ok(()),
        }
    }

    fn marker(&self, number: usize) -> String {
        let marker = format!("\"{MARKER}{number}\"");
        if self.is_merged { format!("{{\"{MERGE_KEY}{number}\": {marker}}}") } else { marker }
    }
}

/// Returns the references up to the first syntax error, in the order of the text.
fn find(text: &str) -> Vec<Reference> {
    let may_have_one = REFERENCE_TAGS.iter().any(|tag| text.contains(tag));
    if !may_have_one || text.len() > MAX_BYTES && tree::count_values(text).is_err() {
        return Vec::new();
    }
    let (mut found, mut is_merged) = (Vec::new(), false);
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar(argument, _, _, Some(tag)) = &event
            && let Some(tag) = tree::reference_tag(tag)
        {
            found.push(Reference { tag, argument: argument.to_string(), span, is_merged });
        }
        is_merged =
            matches!(&event, Event::Scalar(key, ScalarStyle::Plain, ..) if key == MERGE_KEY);
    }
    found
}

/// Replaces each reference by the YAML that `value` returns for it.
fn replace(
    text: &str,
    mut value: impl FnMut(&Reference, SecretField) -> Result<String, String>,
) -> Result<String, ConfigError> {
    let references = find(text);
    if references.is_empty() {
        return Ok(text.to_owned());
    }
    let ranges = ranges(text, &references)?;
    // An alias copies a value to other fields, so only the loaded document tells where each one ends up.
    let markers = references.iter().enumerate().map(|(number, one)| one.marker(number));
    let mut problems = Problems::default();
    let documents = tree::load_all(&splice(text, &ranges, markers), &mut problems);
    let uses = secret_field::uses(&problems.finish(documents)?, MARKER);

    let (mut problems, mut values, mut bytes) = (Problems::default(), Vec::new(), 0);
    for (number, reference) in references.iter().enumerate() {
        let Some(place) = uses.get(&number) else {
            // The mapping that merges it has the same key itself.
            values.push(reference.marker(number));
            continue;
        };
        let field = if reference.is_merged {
            place.field.and_then(SecretField::merged)
        } else {
            place.field
        };
        let result = field.ok_or_else(|| NOT_SECRET.to_owned()).and_then(|field| {
            reference.check(field)?;
            value(reference, field)
        });
        let line = reference.span.start.line();
        match result {
            Ok(value) => {
                bytes += value.len();
                values.push(value);
            }
            Err(why) => problems.add(line, &place.path, why),
        }
        if bytes > MAX_BYTES {
            let why = format!("with its value, the file has more than {MAX_BYTES} bytes");
            problems.add(line, &place.path, why);
            break;
        }
    }
    problems.finish(Some(values)).map(|values| splice(text, &ranges, values))
}

/// Returns the bytes of each reference.
fn ranges(text: &str, references: &[Reference]) -> Result<Vec<Range<usize>>, ConfigError> {
    // For the parser, a lone CR ends a line too.
    let ends = text.match_indices(['\n', '\r']).filter(|(at, _)| !text[*at..].starts_with("\r\n"));
    let line_starts: Vec<_> = std::iter::once(0).chain(ends.map(|(at, _)| at + 1)).collect();
    let (mut problems, mut ranges) = (Problems::default(), Vec::new());
    for (number, reference) in references.iter().enumerate() {
        let line = reference.span.start.line();
        if number == MAX_REFERENCES {
            problems.add(line, "", format!("has more than {MAX_REFERENCES} references"));
            break;
        }
        match reference.range(text, &line_starts) {
            Some(range) => ranges.push(range),
            None => {
                problems.add(line, "", format!("write {} and its name on one line", reference.tag));
            }
        }
    }
    problems.finish(Some(ranges))
}

/// Puts a value into each range, and keeps the anchors.
fn splice(text: &str, ranges: &[Range<usize>], values: impl IntoIterator<Item = String>) -> String {
    let (mut spliced, mut done) = (String::new(), 0);
    for (range, value) in ranges.iter().zip(values) {
        spliced.push_str(&text[done..range.start]);
        let mut properties =
            text[range.clone()].split([' ', '\t']).filter(|word| !word.is_empty()).take(2);
        if let Some(anchor) = properties.find(|word| word.starts_with('&')) {
            spliced.extend([anchor, " "]);
        }
        spliced.push_str(&value);
        done = range.end;
    }
    spliced + &text[done..]
}

#[cfg(test)]
mod tests;
