//! `config explain`: the fields of the configuration, from its schema.

use clap::Args;
use muster_config::{
    CLUSTER_CONFIG, ChangeImpact, ConfigSchema, FieldDefinition, NODE_FILE, Patchability,
    RestartTarget,
};
use serde::Serialize;

use crate::cli::candidates;
use crate::cli::failure::{CommandError, CommandFailure, EXIT_CODES, ExitCode};
use crate::output::{Printer, Render, or_dash, table};

/// Explain a field: its type, its default, the effect of a change, an example
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config explain                         every field\n  \
    musterctl config explain machine.sysctls\n  \
    musterctl config explain machine.network         a section, here of node.yaml\n  \
    musterctl explain exit-codes                     or one of them, such as 3")]
pub(crate) struct Explain {
    /// Field or section, such as machine.sysctls [default: the whole configuration]
    #[arg(value_name = "FIELD", default_value = "", hide_default_value = true,
        add = candidates::fields())]
    field: String,
}

/// The documents by their names, in the order in which a field is looked for.
const DOCUMENTS: [(&str, &ConfigSchema); 2] =
    [("the configuration of all nodes", &CLUSTER_CONFIG), ("node.yaml", &NODE_FILE)];

/// There is no such field.
#[derive(Debug, thiserror::Error)]
#[error("there is no field {0}\ntry: `musterctl config explain` lists them")]
struct UnknownField(String);

impl CommandError for UnknownField {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl Explain {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let codes = EXIT_CODES
            .into_iter()
            .filter(|(code, _)| self.field == "exit-codes" || self.field == code.to_string());
        let codes: Vec<_> = codes.map(|(code, meaning)| CodeView { code, meaning }).collect();
        if !codes.is_empty() {
            return Ok(out.show(&CodesView { codes })?);
        }
        for document in DOCUMENTS {
            let fields = find(document.1, &self.field).into_iter();
            let fields: Vec<_> = fields.map(|entry| describe(entry, document)).collect();
            if !fields.is_empty() {
                return Ok(out.show(&FieldsView { fields })?);
            }
        }
        Err(UnknownField(self.field).into())
    }
}

/// Returns the field at a path, or those below it; for a path below a field the field itself.
fn find(schema: &ConfigSchema, path: &str) -> Vec<&'static FieldDefinition> {
    let plain = |path: &str| path.replace("[]", "");
    let path = plain(path.trim_end_matches('.'));
    let is_below = |one: &str, other: &str| {
        let rest = one.strip_prefix(other);
        rest.is_some_and(|rest| other.is_empty() || rest.starts_with('.'))
    };
    let is_selected = |entry: &&FieldDefinition| {
        let entry = plain(entry.path());
        entry == path || is_below(&entry, &path)
    };
    let found: Vec<_> = schema.fields().filter(is_selected).collect();
    if !found.is_empty() {
        return found;
    }
    schema.fields().filter(|entry| is_below(&path, &plain(entry.path()))).take(1).collect()
}

fn describe(
    entry: &FieldDefinition,
    (document, schema): (&'static str, &ConfigSchema),
) -> FieldView {
    FieldView {
        path: entry.path(),
        document,
        field_type: entry.type_name().replace('`', ""),
        default: entry.default_text().replace('`', ""),
        change: change(entry.disturbs()),
        patch: patch(entry.patchable()),
        description: [entry.doc(), entry.note()].join(" ").trim_end().replace('`', "'"),
        example: example(entry, schema),
    }
}

/// The effect of a change on a running node.
const fn change(disturbs: ChangeImpact) -> &'static str {
    match disturbs {
        ChangeImpact::Nothing => "disturbs nothing",
        ChangeImpact::Live => "is applied while the node runs",
        ChangeImpact::Restart(RestartTarget::Musterd) => "restarts musterd",
        ChangeImpact::Restart(RestartTarget::Etcd) => "restarts etcd",
        ChangeImpact::Restart(RestartTarget::Kubernetes(_)) => {
            "takes effect with `musterctl config rollout`"
        }
        ChangeImpact::Reboot => "reboots the machine",
        ChangeImpact::BirthOnly => "has no effect: the value is fixed once the node is a member",
    }
}

const fn patch(patchable: Patchability) -> &'static str {
    match patchable {
        Patchability::Always => "yes",
        Patchability::ByName(_) => "by name only",
        Patchability::NotByLabel(_) => "by name or role",
        Patchability::ByMachine(_) => "by MAC address or UUID only",
        Patchability::Never(_) => "no",
    }
}

/// Returns a document with an example of the field, or of the list that has it. Empty for none.
fn example(entry: &FieldDefinition, schema: &ConfigSchema) -> String {
    let list = entry.path().split_once("[]").map_or(entry.path(), |(list, _)| list);
    let list = schema.fields().find(|other| other.path() == list);
    let entry = if entry.example().is_empty() { list.unwrap_or(entry) } else { entry };
    if entry.example().is_empty() {
        return String::new();
    }
    let names = entry.path().split('.').enumerate();
    let lines: Vec<_> = names.map(|(level, name)| format!("{:1$}{name}:", "", level * 2)).collect();
    format!("{} {}", lines.join("\n"), entry.example())
}

#[derive(Debug, Serialize)]
struct FieldsView {
    fields: Vec<FieldView>,
}

#[derive(Debug, Serialize)]
struct FieldView {
    path: &'static str,
    document: &'static str,
    #[serde(rename = "type")]
    field_type: String,
    default: String,
    change: &'static str,
    patch: &'static str,
    description: String,
    example: String,
}

impl FieldView {
    fn text(&self) -> String {
        let rows = [
            ("field", self.path),
            ("in", self.document),
            ("type", &self.field_type),
            ("default", &or_dash(&self.default)),
            ("change", self.change),
            ("patches", self.patch),
        ];
        let rows = rows.map(|(name, value)| format!("{name:<7}  {value}")).join("\n");
        let example = if self.example.is_empty() { "" } else { "\n\n" };
        format!("{rows}\n\n{}{example}{}", self.description, self.example)
    }
}

impl Render for FieldsView {
    fn text(&self) -> String {
        if let [field] = self.fields.as_slice() {
            return field.text();
        }
        let first_sentence =
            |text: &str| text.split_inclusive(". ").next().unwrap_or_default().trim().to_owned();
        let rows = self.fields.iter().map(|field| {
            [field.path.to_owned(), field.field_type.clone(), first_sentence(&field.description)]
        });
        table(["FIELD", "TYPE", "MEANING"], rows)
    }
}

#[derive(Debug, Serialize)]
struct CodesView {
    codes: Vec<CodeView>,
}

#[derive(Debug, Serialize)]
struct CodeView {
    code: u8,
    meaning: &'static str,
}

impl Render for CodesView {
    fn text(&self) -> String {
        table(
            ["CODE", "MEANING"],
            self.codes.iter().map(|one| [one.code.to_string(), one.meaning.to_owned()]),
        )
    }
}

#[cfg(test)]
mod tests {
    use muster_config::ClusterConfig;

    use super::*;

    fn paths(schema: &ConfigSchema, path: &str) -> Vec<&'static str> {
        find(schema, path).into_iter().map(FieldDefinition::path).collect()
    }

    #[test]
    fn a_field_is_found_by_its_path_its_section_or_a_path_below_it() {
        assert_eq!(paths(&CLUSTER_CONFIG, "machine.sysctls"), ["machine.sysctls"]);
        assert_eq!(paths(&CLUSTER_CONFIG, "machine.sysctls.vm.swappiness"), ["machine.sysctls"]);
        assert_eq!(paths(&CLUSTER_CONFIG, "machine.files").len(), 4);
        assert_eq!(paths(&CLUSTER_CONFIG, "machine.files.path"), ["machine.files[].path"]);
        assert_eq!(paths(&CLUSTER_CONFIG, "").len(), CLUSTER_CONFIG.fields().count());
        assert!(paths(&CLUSTER_CONFIG, "machine.sys").is_empty());
        assert!(paths(&NODE_FILE, "machine.network").len() > 3);
    }

    #[test]
    fn every_example_is_a_valid_configuration() {
        let examples = CLUSTER_CONFIG.fields().map(|entry| example(entry, &CLUSTER_CONFIG));
        let mut examples: Vec<_> = examples.filter(|example| !example.is_empty()).collect();
        examples.dedup();
        assert!(examples.len() >= 14, "some were not found: {examples:?}");
        for text in examples {
            ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).unwrap();
        }
        let field = describe(CLUSTER_CONFIG.fields().nth(1).unwrap(), DOCUMENTS[0]);
        insta::assert_snapshot!(FieldsView { fields: vec![field] }.text());
    }
}
