//! Names of the public types of a crate: structs, enums, traits and aliases that are `pub` or `pub(crate)`.
//! It does not see types that a macro or a build script generates, such as the messages.

use std::path::Path;

use anyhow::Result;
use syn::{Attribute, Item, Meta, Visibility};

use crate::modules::{Modules, is_test_only};

/// Derives of clap. Such a type has the name of its command or option.
const CLAP: [&str; 4] = ["Args", "Parser", "Subcommand", "ValueEnum"];

/// Returns the name of each public type in the crate whose root is the file `root`, once per definition. Leaves
/// out the types of tests and of clap.
pub fn find(root: &Path) -> Result<Vec<String>> {
    let modules = Modules::read(root)?;
    Ok(modules.by_path.values().flat_map(|module| &module.items).flat_map(names).collect())
}

fn names(item: &Item) -> Vec<String> {
    let (attributes, visibility, name) = match item {
        Item::Struct(item) => (&item.attrs, &item.vis, &item.ident),
        Item::Enum(item) => (&item.attrs, &item.vis, &item.ident),
        Item::Trait(item) => (&item.attrs, &item.vis, &item.ident),
        Item::Type(item) => (&item.attrs, &item.vis, &item.ident),
        Item::Mod(module) if !is_test_only(&module.attrs) => {
            return module.content.iter().flat_map(|(_, items)| items).flat_map(names).collect();
        }
        _ => return Vec::new(),
    };
    if is_public(visibility) && !is_test_only(attributes) && !attributes.iter().any(derives_clap) {
        vec![name.to_string()]
    } else {
        Vec::new()
    }
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
        || matches!(visibility, Visibility::Restricted(scope) if scope.path.is_ident("crate"))
}

fn derives_clap(attribute: &Attribute) -> bool {
    let Meta::List(list) = &attribute.meta else { return false };
    list.path.is_ident("derive")
        && list.tokens.to_string().split([' ', ',', ':']).any(|word| CLAP.contains(&word))
}
