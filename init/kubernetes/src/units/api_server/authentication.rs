//! The API server's authentication of people, and of nobody: only requests for its health may be anonymous, as an outside
//! balancer makes them.
//!
//! The list of anonymous paths exists only in the file of `--authentication-config`, and that flag excludes the flags for
//! OIDC. So Muster writes one file that has the list, and the operator's file or flags. The rules are those of
//! `ToAuthenticationConfig` in pkg/kubeapiserver/options/authentication.go of Kubernetes.

use std::fs;
use std::path::Path;

use muster_types::kubernetes::{API_SERVER, CommandLineFlags};
use serde_json::{Value, json};

use crate::host::RUN_DIR;
use crate::minors::{ANONYMOUS_PATHS, AUTHENTICATION_CONFIG_V1};
use crate::spec::NodeSpec;
use crate::units::definition::Renderer;

const FILE_FLAG: &str = "authentication-config";
const CA_FLAG: &str = "oidc-ca-file";
const KIND: &str = "AuthenticationConfiguration";
const FILE_NAME: &str = "authentication.json";

/// The flags for OIDC that the file replaces. It has no list of algorithms, and accepts every asymmetric one.
const OIDC_FLAGS: [&str; 9] = [
    CA_FLAG,
    "oidc-client-id",
    "oidc-groups-claim",
    "oidc-groups-prefix",
    "oidc-issuer-url",
    "oidc-required-claim",
    "oidc-signing-algs",
    "oidc-username-claim",
    "oidc-username-prefix",
];

/// Feature gates without which an API server rejects the list, until they are locked with version `v1`.
const GATES_OFF: [&str; 3] = [
    "AnonymousAuthConfigurableEndpoints=false",
    "StructuredAuthenticationConfiguration=false",
    "AllBeta=false",
];

/// Path of the file that the API server reloads.
pub(in crate::units) fn path() -> String {
    format!("{RUN_DIR}/{API_SERVER}/{FILE_NAME}")
}

/// Reads the operator's file that goes into Muster's. Blocks.
///
/// Returns `None` if there is none, or it cannot be read. The API server then gets the flag, and reports the cause.
pub(in crate::units) fn read_input(spec: &NodeSpec) -> Option<String> {
    let flags = spec.flags.get(API_SERVER)?;
    let path = Path::new("/").join(flags.get(FILE_FLAG).or_else(|| flags.get(CA_FLAG))?);
    path.is_file().then(|| fs::read_to_string(path).ok())?
}

pub(super) fn render(unit: &mut Renderer<'_>) {
    match configuration(unit.minor, unit.spec, unit.host.authentication_input.as_deref()) {
        Some(text) => {
            unit.file(&[FILE_FLAG], FILE_NAME, text);
            unit.replaced_flags.push(FILE_FLAG);
            unit.replaced_flags.extend(OIDC_FLAGS);
        }
        None => unit.flag("anonymous-auth", false),
    }
}

/// Returns the content of [`path`]. With `None` the API server gets the operator's flags, and no request is anonymous.
/// `input`: the result of [`read_input`].
pub(in crate::units) fn configuration(
    minor: u32,
    spec: &NodeSpec,
    input: Option<&str>,
) -> Option<String> {
    let flags = spec.flags.get(API_SERVER).cloned().unwrap_or_default();
    let minor = emulated_minor(&flags).unwrap_or(minor);
    let has_oidc = flags.keys().any(|flag| flag.starts_with("oidc-"));
    let version = if AUTHENTICATION_CONFIG_V1.is_in(minor) { "v1" } else { "v1beta1" };
    let mut config =
        json!({"apiVersion": format!("apiserver.config.k8s.io/{version}"), "kind": KIND});
    match (flags.contains_key(FILE_FLAG), has_oidc) {
        (true, true) => return None,
        (true, false) => {
            let text = input?;
            config = serde_json::from_str(text).or_else(|_| serde_saphyr::from_str(text)).ok()?;
            if config["kind"] != KIND {
                return None;
            }
            if !config["anonymous"].is_null() {
                return Some(text.to_owned());
            }
        }
        (false, true) => config["jwt"] = json!([jwt_authenticator(&flags, input)?]),
        (false, false) => {}
    }
    let gates = flags.get("feature-gates").map_or("", String::as_str);
    let is_gated = GATES_OFF.iter().any(|off| gates.contains(off));
    if !ANONYMOUS_PATHS.is_in(minor) || is_gated && !AUTHENTICATION_CONFIG_V1.is_in(minor) {
        return None;
    }
    let paths = ["/healthz", "/livez", "/readyz"].map(|path| json!({"path": path}));
    config["anonymous"] = json!({"enabled": true, "conditions": paths});
    Some(format!("{config:#}"))
}

/// Returns the minor version whose feature gates the API server has, if the operator sets one.
fn emulated_minor(flags: &CommandLineFlags) -> Option<u32> {
    flags.get("emulated-version")?.split('.').nth(1)?.parse().ok()
}

/// Translates the flags for OIDC. Returns `None` for flags that the API server would reject: it has the better message.
fn jwt_authenticator(flags: &CommandLineFlags, authorities: Option<&str>) -> Option<Value> {
    if flags.keys().any(|flag| flag.starts_with("oidc-") && !OIDC_FLAGS.contains(&flag.as_str())) {
        return None;
    }
    let given = |flag: &str| flags.get(flag).map(String::as_str).filter(|value| !value.is_empty());
    let issuer = given("oidc-issuer-url")?;
    let claim = flags.get("oidc-username-claim").map_or("sub", String::as_str);
    let prefix = match given("oidc-username-prefix") {
        Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
        None if claim == "email" => String::new(),
        None => format!("{issuer}#"),
    };
    let mut authenticator = json!({
        "issuer": {"url": issuer, "audiences": [given("oidc-client-id")?]},
        "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
    });
    if given(CA_FLAG).is_some() {
        authenticator["issuer"]["certificateAuthority"] = authorities?.into();
    }
    if let Some(claim) = given("oidc-groups-claim") {
        let prefix = given("oidc-groups-prefix").unwrap_or_default();
        authenticator["claimMappings"]["groups"] = json!({"claim": claim, "prefix": prefix});
    }
    if let Some(required) = flags.get("oidc-required-claim") {
        let (claim, value) = required.split_once('=')?;
        authenticator["claimValidationRules"] =
            json!([{"claim": claim.trim(), "requiredValue": value.trim()}]);
    }
    Some(authenticator)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "apiVersion: apiserver.config.k8s.io/v1beta1\n\
                        kind: AuthenticationConfiguration\njwt: [{issuer: {url: 'https://a'}}]\n";
    const ISSUER: [(&str, &str); 2] = [("oidc-issuer-url", "https://a"), ("oidc-client-id", "c")];

    fn text(minor: u32, flags: &[(&str, &str)], input: Option<&str>) -> Option<String> {
        let mut spec = NodeSpec::example();
        let flags = flags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        spec.flags.insert(API_SERVER, flags.collect());
        configuration(minor, &spec, input)
    }

    fn config(flags: &[(&str, &str)], input: Option<&str>) -> Value {
        serde_json::from_str(&text(34, flags, input).unwrap()).unwrap()
    }

    #[test]
    fn an_operators_file_gets_the_health_paths_unless_it_has_its_own() {
        let flag = [(FILE_FLAG, "/a")];
        let merged = config(&flag, Some(FILE));
        assert_eq!(merged["apiVersion"], "apiserver.config.k8s.io/v1beta1");
        assert_eq!(merged["jwt"], json!([{"issuer": {"url": "https://a"}}]));
        assert_eq!(merged["anonymous"], config(&[], None)["anonymous"]);
        assert_eq!(text(31, &flag, Some(FILE)), None);
        let own = format!("{FILE}anonymous: {{enabled: false}}\n");
        for minor in [31, 34] {
            assert_eq!(text(minor, &flag, Some(&own)).as_ref(), Some(&own));
        }
        for wrong in [None, Some("{}"), Some("["), Some("[]"), Some("a"), Some("")] {
            assert_eq!(text(34, &flag, wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn the_flags_for_oidc_keep_their_meaning_in_the_file() {
        let jwt =
            |more: &[(&str, &str)]| config(&[&ISSUER, more].concat(), Some("PEM"))["jwt"].take();
        for (more, claim, prefix) in [
            (("oidc-signing-algs", "ES256"), "sub", "https://a#"),
            (("oidc-username-claim", "email"), "email", ""),
            (("oidc-username-prefix", "-"), "sub", ""),
            (("oidc-username-prefix", "oidc:"), "sub", "oidc:"),
        ] {
            let expected = json!([{
                "issuer": {"url": "https://a", "audiences": ["c"]},
                "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
            }]);
            assert_eq!(jwt(&[more]), expected);
        }
        let all =
            jwt(&[(CA_FLAG, "/a"), ("oidc-groups-claim", "g"), ("oidc-required-claim", "a=b=c")]);
        assert_eq!(all[0]["issuer"]["certificateAuthority"], "PEM");
        assert_eq!(all[0]["claimMappings"]["groups"], json!({"claim": "g", "prefix": ""}));
        assert_eq!(all[0]["claimValidationRules"], json!([{"claim": "a", "requiredValue": "b=c"}]));
    }

    #[test]
    fn flags_that_the_file_cannot_replace_are_left_to_the_api_server() {
        assert!(text(32, &ISSUER, None).is_some());
        assert_eq!(text(31, &ISSUER, None), None);
        assert_eq!(text(34, &ISSUER[..1], None), None);
        for more in [
            (CA_FLAG, "/missing"),
            (FILE_FLAG, "/a"),
            ("oidc-unknown", "a"),
            ("oidc-required-claim", "a"),
            ("feature-gates", "AllBeta=false"),
            ("emulated-version", "kube=1.31"),
        ] {
            assert_eq!(text(33, &[&ISSUER[..], &[more]].concat(), None), None, "{more:?}");
        }
    }
}
