//! The objects of Kubernetes in the YAML documents of a manifest. Only the name of each object is read here.
//!
//! Kubernetes reads YAML 1.1, in which `0644` and `yes` have other values than in YAML 1.2. So the text stays as it is.

use std::ops::Range;

use granit_parser::{Event, ScalarStyle};
use muster_types::kubernetes::{ManifestObject, ObjectName};

use super::events;
use super::limits::{MAX_MANIFEST_OBJECTS, MAX_OBJECT_BYTES};
use super::tree::invisible_cause;

/// Splits a manifest into its objects. Documents without content are left out.
///
/// # Errors
/// The first problem with its line in `text`. It repeats nothing of the text, which may have secrets.
pub fn split_manifest(text: &str) -> Result<Vec<ManifestObject>, String> {
    let mut objects = Vec::new();
    for (line, range) in documents(text) {
        if range.len() > MAX_OBJECT_BYTES {
            return Err(format!(
                "has a document of {} bytes at its line {line}, and Kubernetes takes at most {MAX_OBJECT_BYTES}",
                range.len()
            ));
        }
        let Some(name) = read_name(&text[range.clone()], line)? else { continue };
        check_name(&name).map_err(|why| format!("has an object at its line {line} that {why}"))?;
        if objects.len() == MAX_MANIFEST_OBJECTS {
            return Err(format!("has more than {MAX_MANIFEST_OBJECTS} objects"));
        }
        objects.push(ManifestObject { name, range });
    }
    Ok(objects)
}

/// Returns the first line and the bytes of each document. Splits as kubectl does (`YAMLReader` of apimachinery).
fn documents(text: &str) -> impl Iterator<Item = (usize, Range<usize>)> {
    let is_separator = |line: &str| {
        line.strip_prefix("---")
            .is_some_and(|rest| rest.trim().is_empty() || rest.trim_start().starts_with('#'))
    };
    let (mut lines, mut next) = ((1..).zip(text.split_inclusive('\n')).peekable(), 0);
    std::iter::from_fn(move || {
        let (first, mut range) = (lines.peek()?.0, next..next);
        for (_, line) in lines.by_ref() {
            next += line.len();
            if is_separator(line) {
                break;
            }
            range.end = next;
        }
        Some((first, range))
    })
    .filter(|(_, range)| !range.is_empty())
}

/// A list or mapping that is not complete yet.
enum Open {
    List,
    /// With the key whose value comes next.
    Map(Option<String>),
}

/// Reads the name of the object in a document. No alias is expanded.
fn read_name(text: &str, first_line: usize) -> Result<Option<ObjectName>, String> {
    let (mut open, mut found) = (Vec::new(), None::<ObjectName>);
    for event in events::stream(text) {
        let at = |line: usize| first_line + line.saturating_sub(1);
        let (event, span) = event.map_err(|error| {
            let (line, cause) = (at(error.marker().line()), invisible_cause(text, first_line));
            format!("is not YAML at its line {line}: {}{cause}", error.info())
        })?;
        let is_namespace = matches!(open.last(), Some(Open::Map(Some(key))) if key == "namespace");
        let value = match event {
            Event::DocumentStart(..) if found.is_some() => {
                let line = at(span.start.line());
                return Err(format!("needs `---` on a line of its own at its line {line}"));
            }
            Event::MappingStart(..) | Event::SequenceStart(..) => {
                found.get_or_insert_default();
                let is_map = matches!(event, Event::MappingStart(..));
                open.push(if is_map { Open::Map(None) } else { Open::List });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                open.pop();
                "".into()
            }
            Event::Scalar(value, ..) if open.is_empty() && ["", "~", "null"].contains(&&*value) => {
                continue;
            }
            Event::Scalar(value, ScalarStyle::Plain, ..)
                if is_namespace && ["~", "null"].contains(&&*value) =>
            {
                "".into()
            }
            Event::Scalar(value, ..) => value,
            Event::Alias(_) => "*".into(),
            _ => continue,
        };
        if let Some(part) = part_at(&open, found.get_or_insert_default()) {
            (*value).clone_into(part);
        }
        if let Some(Open::Map(key)) = open.last_mut() {
            *key = key.is_none().then(|| value.into_owned());
        }
    }
    Ok(found)
}

/// Returns the part of the name that the next value is.
fn part_at<'a>(open: &[Open], name: &'a mut ObjectName) -> Option<&'a mut String> {
    let keys = match open {
        [Open::Map(Some(key))] => ("", key.as_str()),
        [Open::Map(Some(above)), Open::Map(Some(key))] if above == "metadata" => {
            ("metadata", key.as_str())
        }
        _ => return None,
    };
    match keys {
        ("", "apiVersion") => Some(&mut name.api_version),
        ("", "kind") => Some(&mut name.kind),
        ("metadata", "namespace") => Some(&mut name.namespace),
        ("metadata", "name") => Some(&mut name.name),
        _ => None,
    }
}

/// Checks that each part can stand in a URL as it is.
fn check_name(object: &ObjectName) -> Result<(), String> {
    let is_segment = |text: &str| {
        (1..=253).contains(&text.len())
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:@".contains(&byte))
    };
    if object.kind.ends_with("List") && object.name.is_empty() {
        return Err("is a list; put each item into a document of its own".to_owned());
    }
    let valid = [
        ("apiVersion", object.api_version.splitn(2, '/').all(is_segment)),
        ("kind", is_segment(&object.kind)),
        ("metadata.name", is_segment(&object.name)),
        ("metadata.namespace", object.namespace.is_empty() || is_segment(&object.namespace)),
    ];
    match valid.iter().find(|(_, is_valid)| !is_valid) {
        Some((part, _)) => Err(format!("has no valid {part}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use muster_fuzz::{FuzzVerdict, refused, target};

    use super::*;

    const TWO: &str = "\
# Only a comment.
---
kind: Secret
spec: {name: inner, metadata: {name: inner}, list: [kind, Other, &a {b: c}, *a]}
apiVersion: v1
stringData:
  text: |
    ---
    kind: hunter2
metadata:
  labels: {name: label}
  name: key
  namespace: web
--- # JSON is YAML.
{\"apiVersion\": \"rbac.authorization.k8s.io/v1\", \"kind\": \"ClusterRole\", \"metadata\": {\"name\": \"a:b\"}}
---
";

    #[test]
    fn each_object_has_its_own_name_and_its_text_unchanged() {
        for text in [TWO.to_owned(), TWO.replace('\n', "\r\n")] {
            let objects = split_manifest(&text).unwrap();
            let names: Vec<_> = objects.iter().map(|object| object.name.to_string()).collect();
            assert_eq!(names, ["Secret web/key", "ClusterRole a:b"]);
            let first = &text[objects[0].range.clone()];
            assert!(
                first.starts_with("kind: Secret") && first.trim_end().ends_with("namespace: web")
            );
        }
    }

    #[test]
    fn a_problem_has_its_line_and_nothing_of_the_text() {
        for (text, expected) in [
            ("a: [hunter2", "is not YAML at its line"),
            ("kind: A\ndata:\u{a0}hunter2\nb: c", "; line 18 has a no-break space"),
            ("hunter2", "line 17 that has no valid apiVersion"),
            ("{apiVersion: v1, kind: Pod, metadata: {generateName: a}}", "no valid metadata.name"),
            ("{apiVersion: v1, kind: Pod, metadata: {name: ../hunter2}}", "no valid metadata.name"),
            ("{apiVersion: v1, kind: A, metadata: {name: a, namespace: 'b?c'}}", "namespace"),
            ("{apiVersion: v1, kind: List, items: []}", "is a list"),
            ("{kind: A}\n--- {kind: hunter2}", "on a line of its own at its line 18"),
        ] {
            let error = split_manifest(&format!("{TWO}{text}")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn kubernetes_manifest() {
        target("kubernetes_manifest").seed(TWO).longest(8 << 10).memory(1 << 20, 512).run(
            |bytes| {
                let Ok(text) = std::str::from_utf8(bytes) else { return refused("not text") };
                match split_manifest(text) {
                    Ok(objects) => {
                        assert!(
                            objects.iter().all(|object| text.get(object.range.clone()).is_some())
                        );
                        FuzzVerdict::Accepted
                    }
                    Err(error) => refused(error),
                }
            },
        );
    }

    /// The bug: the object was sent to the namespace "null".
    #[test]
    fn a_null_is_no_namespace() {
        for (value, namespace) in [("null", ""), ("", ""), ("'null'", "null")] {
            let text =
                format!("{{apiVersion: v1, kind: Pod, metadata: {{name: a, namespace: {value}}}}}");
            assert_eq!(split_manifest(&text).unwrap()[0].name.namespace, namespace);
        }
    }

    #[test]
    fn a_document_may_be_as_large_as_a_request_to_kubernetes() {
        let of_size = |bytes: usize| {
            let head = "{apiVersion: v1, kind: A, metadata: {name: a}}\n#";
            format!("{TWO}{head}{}", "x".repeat(bytes - head.len()))
        };
        assert_eq!(split_manifest(&of_size(MAX_OBJECT_BYTES)).unwrap().len(), 3);
        let error = split_manifest(&of_size(MAX_OBJECT_BYTES + 1)).unwrap_err();
        assert!(
            error.contains("3145729 bytes at its line 17") && error.ends_with("3145728"),
            "{error}"
        );
    }
}
