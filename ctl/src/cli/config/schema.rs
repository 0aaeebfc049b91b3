//! `config schema`: the fields as a JSON Schema.

use clap::Args;
use muster_config::{CLUSTER_CONFIG, NODE_FILE, json_schema};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::output::{Printer, Render};

/// Print the JSON Schema of the configuration, for editors
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config schema > cluster.schema.json")]
pub(crate) struct Schema {
    /// The one of node.yaml instead
    #[arg(long)]
    node_yaml: bool,
}

impl Schema {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let schema = json_schema(if self.node_yaml { &NODE_FILE } else { &CLUSTER_CONFIG });
        Ok(out.show(&SchemaView(schema))?)
    }
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct SchemaView(serde_json::Value);

impl Render for SchemaView {
    fn text(&self) -> String {
        format!("{:#}", self.0)
    }
}
