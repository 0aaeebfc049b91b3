//! Mappings that another program defines, such as kubelet's configuration. Patches merge them key by key.

use serde_json::Value as Json;

use super::tree::{Value, YamlNode};

/// Converts a value with the types of YAML's core schema. Keys without a value are left out.
pub(super) fn to_json(node: &YamlNode) -> Json {
    match &node.value {
        Value::Null | Value::Leaf(_) => Json::Null,
        Value::Scalar { text, quoted: true } => text.as_str().into(),
        Value::Scalar { text, .. } => match text.as_str() {
            "true" | "True" | "TRUE" => true.into(),
            "false" | "False" | "FALSE" => false.into(),
            text => text.parse().map_or_else(|_| text.into(), Json::Number),
        },
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(pairs) => {
            let set = pairs.iter().filter(|pair| !matches!(pair.node.value, Value::Null));
            set.map(|pair| (pair.key.clone(), to_json(&pair.node))).collect()
        }
    }
}
