//! Reads the object's `spec` as a request. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_config::{ClusterConfig, SecretKey, object_file, with_object_file};
use muster_kubernetes_objects::{MusterConfigSpec, ReleaseSpec, RolloutSpec};
use muster_registry::parse_reference;
use muster_state::ClusterState;
use muster_state::feature_level::OBJECT_DRAIN_POLICY;
use muster_state::gitops::{ObjectRelease, ObjectRequest, ObjectRollout};
use muster_state::limits::MAX_ROLLOUT_TIME;
use muster_state::rollout::{DrainPolicy, MaintenanceWindow};
use muster_types::DurationMillis;
use muster_types::time::whole_millis;

use crate::operations::rollouts::request::DEADLINE;

/// A new release needs a longer proof than a restart.
pub(super) const UPGRADE_SETTLE: Duration = Duration::from_mins(1);

/// The value of each reference, or why there is none.
pub(super) type Secrets = BTreeMap<SecretKey, Result<String, String>>;

/// The API server has checked the types. The error names the field.
pub(super) fn parse(spec: &MusterConfigSpec, secrets: &Secrets) -> Result<ObjectRequest, String> {
    let settings =
        Some(&spec.settings).filter(|it| it.as_object().is_some_and(|map| !map.is_empty()));
    let secret = |key: &SecretKey| {
        secrets.get(key).cloned().unwrap_or_else(|| Err("it was not read".to_owned()))
    };
    Ok(ObjectRequest {
        file: settings.map(|settings| object_file(settings, secret)).transpose()?,
        release: spec.release.as_ref().map(release).transpose()?,
        rollout: rollout(&spec.rollout)?,
    })
}

/// Checks the settings together with the other files of the configuration.
pub(super) fn check(state: &ClusterState, request: &ObjectRequest) -> Result<(), String> {
    if request.rollout.drain_policy != DrainPolicy::Pause {
        let enabled = state.check_feature_level(OBJECT_DRAIN_POLICY);
        enabled.map_err(|refusal| format!("spec.rollout.drainPolicy: {}", refusal.message))?;
    }
    let files = state.current_revision().map_or_default(|current| current.files.clone());
    let parsed = ClusterConfig::parse(&with_object_file(&files, request.file.as_deref()));
    parsed.map(drop).map_err(|error| error.in_object())
}

fn release(release: &ReleaseSpec) -> Result<ObjectRelease, String> {
    if !parse_reference(&release.image).is_ok_and(|reference| reference.digest().is_some()) {
        return Err("spec.release.image: must name a registry and a digest, such as \
                    registry.example.com/muster:0.2.0@sha256:DIGEST; `musterctl release push` prints the digest"
            .to_owned());
    }
    Ok(ObjectRelease {
        image: release.image.clone(),
        pull_secret: release.image_pull_secret.clone(),
        plain_http: release.plain_http,
    })
}

fn rollout(rollout: &RolloutSpec) -> Result<ObjectRollout, String> {
    let time = |field: &str, text: Option<&str>| {
        let Some(text) = text else { return Ok(None) };
        let time =
            text.parse::<jiff::SignedDuration>().ok().and_then(|it| Duration::try_from(it).ok());
        let time = time.filter(|time| (Duration::from_millis(1)..=MAX_ROLLOUT_TIME).contains(time));
        let time = time.ok_or(format!(
            "spec.rollout.{field}: {text:?} is no time of up to 24h, such as 90s"
        ))?;
        Ok::<_, String>(Some(DurationMillis::from_millis(whole_millis(time))))
    };
    for (at, window) in rollout.windows.iter().enumerate() {
        window
            .parse::<MaintenanceWindow>()
            .map_err(|error| format!("spec.rollout.windows[{at}]: {error}"))?;
    }
    let options = ObjectRollout {
        windows: rollout.windows.clone(),
        settle: time("settle", rollout.settle.as_deref())?,
        deadline: time("deadline", rollout.deadline.as_deref())?,
        canary_time: time("canaryTime", rollout.canary_time.as_deref())?,
        max_unavailable: rollout.max_unavailable.and_then(|it| it.try_into().ok()).unwrap_or(1),
        allow_outage: rollout.allow_outage,
        drain_policy: match rollout.drain_policy.as_deref() {
            None | Some("pause") => DrainPolicy::Pause,
            Some("skip") => DrainPolicy::Skip,
            Some("force") => DrainPolicy::Force,
            Some(other) => {
                return Err(format!(
                    "spec.rollout.drainPolicy: {other:?} is none of pause, skip and force"
                ));
            }
        },
    };
    let settle = options.settle.map_or(UPGRADE_SETTLE, DurationMillis::as_duration);
    if options.deadline.map_or(DEADLINE, DurationMillis::as_duration) <= settle {
        return Err(format!(
            "spec.rollout.deadline: must be longer than spec.rollout.settle, {settle:?}"
        ));
    }
    Ok(options)
}
