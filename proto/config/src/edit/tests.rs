use proptest::prelude::*;

use super::*;

fn patched(text: &str, patch: &str) -> String {
    let files = [(NEW_FILE.to_owned(), text.to_owned())].into();
    merge_patch(&files, patch).unwrap().remove(NEW_FILE).unwrap()
}

const TEXT: &str = "\
# Settings of all nodes.
machine:
  sysctls:
    # Elasticsearch needs it.
    vm.max_map_count: 262144   # since 2024
    vm.swappiness: 10

  # Shown at the login.
  files:
    - path: /etc/motd
      content: |
        hello
        # not a comment
patches: []
";

#[test]
fn a_patch_keeps_the_comments_and_the_form_of_the_rest() {
    let changed = patched(TEXT, "machine: {sysctls: {vm.max_map_count: 300000, kernel.panic: 10}}");
    let expected = TEXT
        .replace("262144", "300000")
        .replace("swappiness: 10\n", "swappiness: 10\n    kernel.panic: 10\n");
    assert_eq!(changed, expected);

    let removed = patched(TEXT, "{machine: {sysctls: {vm.swappiness: null}}, patches: null}");
    let expected = TEXT.replace("    vm.swappiness: 10\n", "").replace("patches: []\n", "");
    assert_eq!(removed, expected);

    let files = r#"{"machine": {"files": [{"path": "/a", "content": "x\ny\n"}], "nodeLabels": {"a": "1"}}}"#;
    let replaced = patched(TEXT, files);
    let (kept, _) = TEXT.split_once("    - path").unwrap();
    let expected = "    - path: \"/a\"\n      content: |\n        x\n        y\n  nodeLabels:\n    \
                    a: \"1\"\npatches: []\n";
    assert_eq!(replaced, format!("{kept}{expected}"));
}

#[test]
fn a_section_that_loses_its_last_value_is_no_blank() {
    let text = "machine:\n  nodeLabels:\n    a: b\n# stays\n";
    let emptied = patched(text, "machine: {nodeLabels: {a: null}}");
    assert_eq!(emptied, "machine:\n  nodeLabels: {}\n# stays\n");
}

#[test]
fn a_document_without_lines_to_keep_is_written_anew() {
    assert_eq!(patched("", "a: {b: 1}"), "a:\n  b: 1\n");
    assert_eq!(patched("# none yet\n", "{a: 1, b: null}"), "# none yet\na: 1\n");
    assert_eq!(patched("{a: 1, b: {c: 2}}", "b: {c: 3}"), "a: 1\nb:\n  c: 3\n");
    assert_eq!(patched("a: {b: 1, c: 2}\n", "a: {b: null}"), "a:\n  c: 2\n");
    assert_eq!(patched("# x\r\r\na: 1\rb: 2\r", "b: 3"), "a: 1\nb: 3\n");
    assert_eq!(patched("a:\n  b: 1", "a: {c: 2}"), "a:\n  b: 1\n  c: 2\n");
}

#[test]
fn a_value_is_changed_in_the_file_that_has_it() {
    let files = |texts: [(&str, &str); 2]| texts.map(|(n, t)| (n.to_owned(), t.to_owned())).into();
    let before = files([("a.yaml", "m:\n  x: 1\np: [1]\n"), ("b.yaml", "m:\n  y: 2\np: [2]\n")]);
    let after = merge_patch(&before, "{m: {y: 3, z: 4}, q: 5, p: [3]}").unwrap();
    let expected =
        files([("a.yaml", "m:\n  x: 1\n  z: 4\np:\n  - 3\nq: 5\n"), ("b.yaml", "m:\n  y: 3\n")]);
    assert_eq!(after, expected);
}

#[test]
fn what_is_no_mapping_is_refused() {
    let files = ConfigFiles::new();
    for (patch, words) in
        [("[1]", "is not a mapping"), ("a: [", "is not YAML"), ("", "is not a map")]
    {
        let error = merge_patch(&files, patch).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

/// A value in one of the forms that a person may write.
fn value() -> impl Strategy<Value = String> {
    let words = ["\"a # b\"", "null", r#""x\ny\n""#].map(str::to_owned);
    let scalar = prop_oneof!["[a-c]{1,3}", "[0-9]{1,3}", proptest::sample::select(words.to_vec())];
    scalar.prop_recursive(3, 12, 3, |inner| {
        let list = proptest::collection::vec(inner.clone(), 0..3);
        let list = list.prop_map(|items| format!("[{}]", items.join(", ")));
        prop_oneof![3 => mapping(inner), 1 => list]
    })
}

fn mapping(of: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
    proptest::collection::btree_map("[a-d]", of, 0..4).prop_map(|pairs| {
        let pairs: Vec<_> = pairs.iter().map(|(key, value)| format!("{key}: {value}")).collect();
        format!("{{{}}}", pairs.join(", "))
    })
}

fn load(text: &str) -> YamlNode {
    tree::load(text, &mut Problems::default()).unwrap_or_else(|| panic!("{text}"))
}

proptest! {
    /// The text may take any way, the meaning is that of RFC 7396.
    #[test]
    fn a_patch_means_the_same_in_the_text_and_in_the_tree(
        document in mapping(value()),
        patches in proptest::collection::vec(mapping(value()), 1..4),
    ) {
        let mut tree = load(&document);
        let mut text = write::document(&tree);
        prop_assert!(means_the_same(&load(&text), &tree), "{text}");
        for patch in patches {
            let patch = load(&patch);
            let edited = edit(&text, &load(&text), &patch);
            tree.merge(&patch);
            prop_assert!(means_the_same(&load(&edited), &tree), "{text}\n{edited}");
            text = edited;
        }
    }
}

/// The bug: the new key followed the comment on its line, so the file was written anew without any comment.
#[test]
fn a_last_line_without_an_end_keeps_its_comment() {
    assert_eq!(patched("a: 1 # stays", "{a: 2, b: 3}"), "a: 2 # stays\nb: 3\n");
}
