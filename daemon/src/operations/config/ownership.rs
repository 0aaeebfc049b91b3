//! An operator's change of the configuration beside the file that the MusterConfig object owns.

use muster_config::{ClusterConfig, keeps_object_file, with_object_file};
use muster_messages::operator as wire;
use muster_state::command::ApplyConfig;
use muster_state::{AuditActor, ClusterState};
use muster_types::OBJECT_FILE;

use crate::operation_error::OperationError;

/// Adds the object's file to files that lack it, and refuses those that set one of its settings too. An operator may change
/// that file itself, because Kubernetes may be down. Returns a notice about that.
pub(super) fn respect(
    state: &ClusterState,
    apply: &mut ApplyConfig,
) -> Result<Option<wire::NodeConfigStatus>, OperationError> {
    let Some(owned) = state.object_file().filter(|_| apply.by != AuditActor::Object) else {
        return Ok(None);
    };
    let files = &mut apply.files;
    if keeps_object_file(files) {
        if let Err(error) = ClusterConfig::parse(&with_object_file(files, Some(&owned))) {
            let reason = format!(
                "{error}\nthe MusterConfig object owns the settings of {OBJECT_FILE}; nothing was changed"
            );
            let advice = "change the object, or `musterctl config edit` while Kubernetes is down";
            return Err(OperationError::invalid(reason).with_advice(advice));
        }
        files.insert(OBJECT_FILE.to_owned(), owned);
        return Ok(None);
    }
    let is_changed = files.get(OBJECT_FILE).is_some_and(|text| *text != owned)
        && ClusterConfig::parse(files).is_ok_and(|config| config.has_gitops());
    let problem = wire::ConfigProblem {
        path: OBJECT_FILE.to_owned(),
        message: "the MusterConfig object owns these settings, and its next change replaces yours"
            .to_owned(),
        harmless: true,
    };
    let node = "cluster".to_owned();
    let problems = vec![problem];
    Ok(is_changed.then(|| wire::NodeConfigStatus { node, problems, ..Default::default() }))
}
