//! A `node.yaml` for workers, made from that of the cluster.

use zeroize::Zeroizing;

use super::field::{Content, FieldDefinition};
use super::fields::NODE_FILE;
use super::fields::cluster::FOUNDERS;
use super::fields::machine::{ROLE, TOKEN};
use super::fields::patches::{PATCH, PATCHES};
use super::kind::Form;
use super::problem::Problems;
use super::{tree, write};

/// Returns a valid document without its comments and secrets, in which every node is a worker with this token.
pub fn for_workers(text: &str, token: &str) -> Zeroizing<String> {
    let mut root = tree::load(text, &mut Problems::default()).unwrap_or_default();
    let is_secret = |field: &&FieldDefinition| matches!(field.content(), Content::One(kind) if matches!(kind.form(), Form::Secret { .. }));
    // The certificate of a CA is no use without its key, so its whole section goes.
    let secrets = NODE_FILE.fields().filter(is_secret).map(FieldDefinition::path);
    let secrets = secrets.map(|path| path.trim_end_matches(".key").trim_end_matches(".crt"));
    for path in secrets.chain([ROLE.path(), FOUNDERS.path()]) {
        root.remove_at(path);
        for patch in root.items_mut(PATCHES.path()) {
            patch.remove_at(&format!("{}.{path}", PATCH.entry().local_path()));
        }
    }
    root.add_text(ROLE.path(), "worker");
    root.add_text(TOKEN.path(), token);
    Zeroizing::new(write::document(&root))
}
