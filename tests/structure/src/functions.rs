//! The public functions and methods of libraries as lines of text: one for each path by which another crate can name
//! one, with its signature. Types are as they are written. It does not see implementations of traits, or what a macro or
//! a build script generates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Result;
use proc_macro2::TokenStream;
use syn::{
    FnArg, ImplItem, Item, ItemImpl, ReceiverKind, Signature, TraitItem, Type, UseTree, Visibility,
    parse_quote,
};

use crate::modules::{Modules, is_test_only};

/// Longest chain of re-exports that is followed.
const MAX_HOPS: usize = 8;

/// Names from that of a crate down.
type ItemPath = Vec<String>;

/// Returns the lines of these libraries. Each has its name in code and its root file.
pub fn find(libraries: &BTreeMap<String, PathBuf>) -> Result<BTreeSet<String>> {
    let mut index = ItemIndex::default();
    for (name, root) in libraries {
        for (path, module) in Modules::read(root)?.by_path {
            index.add_module(&[vec![name.clone()], path].concat(), module.items);
        }
    }
    for (module, block) in std::mem::take(&mut index.blocks) {
        index.add_methods(&module, &block);
    }
    let mut lines = BTreeSet::new();
    for name in libraries.keys() {
        index.list(name, std::slice::from_ref(name), &mut lines);
    }
    Ok(lines)
}

/// One name of a `use`; `*` for a glob.
struct UsedName {
    name: String,
    path: ItemPath,
    is_public: bool,
}

#[derive(Default)]
struct ModuleScope {
    items: BTreeSet<String>,
    public_items: BTreeSet<String>,
    public_modules: BTreeSet<String>,
    uses: Vec<UsedName>,
}

#[derive(Default)]
struct ItemIndex {
    scopes: BTreeMap<ItemPath, ModuleScope>,
    /// The text after the path of a function, or of a type or trait with methods, by the place of its definition.
    signatures: BTreeMap<ItemPath, Vec<String>>,
    /// The `impl` blocks without a trait, each with its module.
    blocks: Vec<(ItemPath, ItemImpl)>,
}

impl ItemIndex {
    fn add_module(&mut self, module: &[String], items: Vec<Item>) {
        let mut scope = ModuleScope::default();
        for item in items {
            let (attributes, visibility, name) = match &item {
                Item::Fn(item) => (&item.attrs, &item.vis, &item.sig.ident),
                Item::Mod(item) => (&item.attrs, &item.vis, &item.ident),
                Item::Enum(item) => (&item.attrs, &item.vis, &item.ident),
                Item::Struct(item) => (&item.attrs, &item.vis, &item.ident),
                Item::Trait(item) => (&item.attrs, &item.vis, &item.ident),
                Item::Type(item) => (&item.attrs, &item.vis, &item.ident),
                Item::Use(item) if !is_test_only(&item.attrs) => {
                    add_uses(&[], &item.tree, is_public(&item.vis), &mut scope.uses);
                    continue;
                }
                Item::Impl(block) if block.trait_.is_none() && !is_test_only(&block.attrs) => {
                    self.blocks.push((module.to_vec(), block.clone()));
                    continue;
                }
                _ => continue,
            };
            if is_test_only(attributes) {
                continue;
            }
            let (name, is_public) = (name.to_string(), is_public(visibility));
            let path = child(module, &name);
            scope.items.insert(name.clone());
            scope.public_items.extend(is_public.then(|| name.clone()));
            match item {
                Item::Mod(item) => {
                    scope.public_modules.extend(is_public.then_some(name));
                    if let Some((_, items)) = item.content {
                        self.add_module(&path, items);
                    }
                }
                Item::Fn(item) if is_public => self.add_signature(path, "", &item.sig),
                Item::Trait(item) if is_public => {
                    for member in &item.items {
                        let TraitItem::Fn(method) = member else { continue };
                        let name = format!("::{}", method.sig.ident);
                        self.add_signature(path.clone(), &name, &method.sig);
                    }
                }
                _ => {}
            }
        }
        self.scopes.insert(module.to_vec(), scope);
    }

    fn add_methods(&mut self, module: &[String], block: &ItemImpl) {
        let Type::Path(owner) = &*block.self_ty else { return };
        let owner: Vec<_> = owner.path.segments.iter().map(|part| part.ident.to_string()).collect();
        for owner in self.resolve(module, &owner, 0) {
            for member in &block.items {
                let ImplItem::Fn(method) = member else { continue };
                if is_public(&method.vis) && !is_test_only(&method.attrs) {
                    let name = format!("::{}", method.sig.ident);
                    self.add_signature(owner.clone(), &name, &method.sig);
                }
            }
        }
    }

    /// `const` has a line of its own: a function may gain it, but not lose it.
    fn add_signature(&mut self, owner: ItemPath, method: &str, signature: &Signature) {
        let lines = self.signatures.entry(owner).or_default();
        lines.push(format!("{method}: {}", text(signature)));
        lines.extend(signature.constness.map(|_| format!("{method}: const")));
    }

    /// Returns the definitions that `path` names in `module`.
    fn resolve(&self, module: &[String], path: &[String], hops: usize) -> BTreeSet<ItemPath> {
        let mut found = BTreeSet::from([module.to_vec()]);
        for (position, name) in path.iter().enumerate() {
            let is_crate = position == 0 && self.scopes.contains_key(std::slice::from_ref(name));
            let step = |at: &ItemPath| match name.as_str() {
                "crate" => BTreeSet::from([at[..1].to_vec()]),
                "super" => BTreeSet::from([at[..at.len() - 1].to_vec()]),
                "self" => BTreeSet::from([at.clone()]),
                _ if is_crate => BTreeSet::from([vec![name.clone()]]),
                _ => self.look_up(at, name, hops),
            };
            found = found.iter().flat_map(step).collect();
        }
        found
    }

    fn look_up(&self, module: &[String], name: &str, hops: usize) -> BTreeSet<ItemPath> {
        let scope = self.scopes.get(module).filter(|_| hops <= MAX_HOPS);
        let Some(scope) = scope else { return BTreeSet::new() };
        let used = |name| scope.uses.iter().filter(move |used| used.name == name);
        let mut found: BTreeSet<_> =
            used(name).flat_map(|used| self.resolve(module, &used.path, hops + 1)).collect();
        found.extend(scope.items.contains(name).then(|| child(module, name)));
        if found.is_empty() {
            let through =
                |glob: &UsedName| self.resolve(module, &child(&glob.path, name), hops + 1);
            found.extend(used("*").flat_map(through));
        }
        found
    }

    /// Returns the public names of a module, each with its definition.
    fn exports(&self, module: &[String]) -> BTreeSet<(String, ItemPath)> {
        let Some(scope) = self.scopes.get(module) else { return BTreeSet::new() };
        let mut exports: BTreeSet<_> =
            scope.public_items.iter().map(|name| (name.clone(), child(module, name))).collect();
        let is_hidden = |name: &String| {
            scope.items.contains(name) || scope.uses.iter().any(|used| used.name == *name)
        };
        for used in scope.uses.iter().filter(|used| used.is_public) {
            for target in self.resolve(module, &used.path, 0) {
                if used.name == "*" {
                    let all = self.exports(&target).into_iter();
                    exports.extend(all.filter(|(name, _)| !is_hidden(name)));
                } else {
                    exports.insert((used.name.clone(), target));
                }
            }
        }
        exports
    }

    /// Adds the lines of a module that other crates name as `shown`.
    fn list(&self, shown: &str, module: &[String], lines: &mut BTreeSet<String>) {
        for (name, target) in self.exports(module) {
            let shown = format!("{shown}::{name}");
            let signatures = self.signatures.get(&target).into_iter().flatten();
            lines.extend(signatures.map(|signature| format!("{shown}{signature}")));
            // A private module may have the name of a public function.
            if let Some((name, parent)) = target.split_last()
                && self.scopes.get(parent).is_none_or(|scope| scope.public_modules.contains(name))
            {
                self.list(&shown, &target, lines);
            }
        }
    }
}

fn add_uses(prefix: &[String], tree: &UseTree, is_public: bool, uses: &mut Vec<UsedName>) {
    let with = |name: &syn::Ident| child(prefix, &name.to_string());
    let (name, path) = match tree {
        UseTree::Path(path) => return add_uses(&with(&path.ident), &path.tree, is_public, uses),
        UseTree::Group(group) => {
            return group.items.iter().for_each(|tree| add_uses(prefix, tree, is_public, uses));
        }
        UseTree::Glob(_) => ("*".to_owned(), prefix.to_vec()),
        UseTree::Name(name) if name.ident == "self" => {
            (prefix.last().cloned().unwrap_or_default(), prefix.to_vec())
        }
        UseTree::Name(name) => (name.ident.to_string(), with(&name.ident)),
        UseTree::Rename(rename) => (rename.rename.to_string(), with(&rename.ident)),
    };
    uses.push(UsedName { name, path, is_public });
}

/// Returns a signature without the names of the function and its parameters, and independent of its layout.
fn text(signature: &Signature) -> String {
    let Signature { asyncness, safety, generics, inputs, output, .. } = signature;
    let inputs = inputs.iter().map(|input| -> TokenStream {
        match input {
            FnArg::Receiver(own) if matches!(own.kind, ReceiverKind::Value) => parse_quote!(self),
            FnArg::Receiver(own) => parse_quote!(#own),
            FnArg::Typed(syn::PatType { ty, .. }) => parse_quote!(#ty),
        }
    });
    let bounds = &generics.where_clause;
    let tokens: TokenStream =
        parse_quote!(#asyncness #safety fn #generics (#(#inputs),*) #output #bounds);
    let tight = [(" :: ", "::"), (" <", "<"), ("< ", "<"), (" >", ">"), ("& ", "&"), (" ,", ",")];
    let more =
        [(" :", ":"), ("fn (", "fn("), ("> (", ">("), ("->(", "-> ("), (",)", ")"), (",>", ">")];
    let replace = |text: String, (from, to): (&str, &str)| text.replace(from, to);
    let text = tight.into_iter().chain(more).fold(tokens.to_string(), replace);
    text.trim_end_matches(',').to_owned()
}

const fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn child(parent: &[String], name: &str) -> ItemPath {
    parent.iter().cloned().chain([name.to_owned()]).collect()
}
