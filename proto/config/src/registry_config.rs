//! `machine.registries.config`: the credentials and certificates for each registry or mirror.

use std::collections::{BTreeMap, BTreeSet};

use super::SecretText;
use super::fields::registries::{self as field, REGISTRY_CONFIG, SecretField};
use super::registry_values::{decode_login, host};
use super::tree::{Value, YamlNode};
use super::value::REDACTED;

/// The settings for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryConfig {
    username: Option<SecretText>,
    password: Option<SecretText>,
    auth: Option<SecretText>,
    identity_token: Option<SecretText>,
    /// Authorities that are trusted next to those of the system, as PEM.
    pub ca: Option<SecretText>,
    client_certificate: Option<SecretText>,
    client_key: Option<SecretText>,
    pub skips_verification: bool,
}

/// The proof that a node gives to a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryAuth {
    Password { username: SecretText, password: SecretText },
    IdentityToken(SecretText),
}

/// The settings by `HOST[:PORT]`. A host is a plain file name, and needs no escape in quotes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryConfigs(BTreeMap<String, RegistryConfig>);

impl RegistryConfig {
    fn read(node: &YamlNode) -> Self {
        let skips_verification = field::SKIP_VERIFY.find(node).unwrap_or_default();
        let mut config = Self { skips_verification, ..Self::default() };
        for (field, value) in config.secrets() {
            *value = field.find(node).flatten();
        }
        config
    }

    fn secrets(&mut self) -> [(&'static SecretField, &mut Option<SecretText>); 7] {
        [
            (&field::USERNAME, &mut self.username),
            (&field::PASSWORD, &mut self.password),
            (&field::AUTH, &mut self.auth),
            (&field::IDENTITY_TOKEN, &mut self.identity_token),
            (&field::CA, &mut self.ca),
            (&field::CLIENT_CERTIFICATE, &mut self.client_certificate),
            (&field::CLIENT_KEY, &mut self.client_key),
        ]
    }

    /// Returns the credentials. Among several, the order is containerd's.
    pub fn auth(&self) -> Option<RegistryAuth> {
        let password = |(username, password)| RegistryAuth::Password { username, password };
        let plain = self.username.clone().zip(self.password.clone()).map(password);
        plain
            .or_else(|| self.identity_token.clone().map(RegistryAuth::IdentityToken))
            .or_else(|| decode_login(self.auth.as_ref()?.expose()).map(password))
    }

    /// Returns the node's own certificate and its key, as PEM.
    pub fn client_identity(&self) -> Option<(&SecretText, &SecretText)> {
        self.client_certificate.as_ref().zip(self.client_key.as_ref())
    }
}

impl RegistryConfigs {
    pub(super) fn read(tree: &YamlNode) -> Self {
        let Some(Value::Map(hosts)) = tree.at(REGISTRY_CONFIG.path()).map(|node| &node.value)
        else {
            return Self::default();
        };
        Self(
            hosts.iter().map(|pair| (pair.key.clone(), RegistryConfig::read(&pair.node))).collect(),
        )
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &RegistryConfig)> {
        self.0.iter().map(|(host, config)| (host.as_str(), config))
    }

    /// Returns the settings for a `HOST[:PORT]` in any of its spellings, with its name in [`Self::iter`].
    pub fn find(&self, name: &str) -> Option<(&str, &RegistryConfig)> {
        self.0.get_key_value(&host(name).ok()?).map(|(host, config)| (host.as_str(), config))
    }

    /// Returns true for the path of a credential among [`Self::values`]. containerd reads these only at its start.
    pub(super) fn is_credential(path: &str) -> bool {
        let fields = [&field::USERNAME, &field::PASSWORD, &field::AUTH, &field::IDENTITY_TOKEN];
        path.starts_with(REGISTRY_CONFIG.path())
            && fields.iter().any(|field| path.ends_with(field.path()))
    }

    /// Every setting as text, by its path in the document.
    pub(super) fn values(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (host, mut config) in self.0.clone() {
            let path = |field: &str| format!("{}.{host}.{field}", REGISTRY_CONFIG.path());
            if config.skips_verification {
                values.insert(path(field::SKIP_VERIFY.path()), true.to_string());
            }
            for (field, value) in config.secrets() {
                values.extend(value.take().map(|text| (path(field.path()), text.expose().into())));
            }
        }
        values
    }

    pub(super) fn redact(&mut self) {
        for (_, value) in self.0.values_mut().flat_map(RegistryConfig::secrets) {
            *value = value.take().map(|_| SecretText::new(REDACTED.to_owned()));
        }
    }
}

/// Refuses half of a pair whose other half is neither in the shared document nor in a patch.
pub(super) fn check_pairs<'a>(trees: impl Iterator<Item = &'a YamlNode>) -> Result<(), String> {
    let paths: BTreeSet<_> =
        trees.flat_map(|tree| RegistryConfigs::read(tree).values().into_keys()).collect();
    let pairs =
        [[&field::USERNAME, &field::PASSWORD], [&field::CLIENT_CERTIFICATE, &field::CLIENT_KEY]];
    let mut lines = Vec::new();
    for (has, needs) in pairs.iter().flat_map(|[a, b]| [(a.path(), b.path()), (b.path(), a.path())])
    {
        let hosts = paths.iter().filter_map(|path| path.strip_suffix(has)?.strip_suffix('.'));
        let halves = hosts.filter(|host| !paths.contains(&format!("{host}.{needs}")));
        lines.extend(halves.map(|host| format!("{host} has {has}; add {needs}")));
    }
    if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;
    use muster_types::{ConfigFiles, FeatureLevel, Role};
    use serde_json::json;

    use super::*;
    use crate::{ClusterConfig, KubernetesSettings, NodeSettings, redact};

    fn pem(label: &str) -> String {
        format!("-----BEGIN {label}-----\nhunter2A\n-----END {label}-----\n")
    }

    fn files(hosts: &str, more: &str) -> ConfigFiles {
        let text = format!("machine: {{registries: {{config: {hosts}}}}}\n{more}");
        [("a.yaml".to_owned(), text)].into()
    }

    fn parse(files: &ConfigFiles) -> Result<ClusterConfig, String> {
        let config = ClusterConfig::parse(files).map_err(|error| error.to_string())?;
        config.check_additions(&ClusterConfig::default(), None).map(|()| config)
    }

    fn settings(files: &ConfigFiles, role: Role) -> NodeSettings {
        parse(files).unwrap().settings(&"a".parse().unwrap(), role)
    }

    fn login(username: &str, password: &str) -> RegistryAuth {
        let [username, password] = [username, password].map(|text| SecretText::new(text.into()));
        RegistryAuth::Password { username, password }
    }

    fn complete() -> ConfigFiles {
        let identity = json!({"crt": pem("CERTIFICATE"), "key": pem("PRIVATE KEY")});
        let ca = BASE64.encode(pem("CERTIFICATE").as_bytes());
        let hosts = json!({
            "A.example:5000": {
                "auth": {"username": "hunter2-user", "password": "hunter2"},
                "tls": {"ca": ca, "clientIdentity": identity, "insecureSkipVerify": true},
            },
            "registry-1.docker.io": {"auth": {"auth": BASE64.encode(b"me:a:b")}},
            "b.example": {"auth": {"auth": BASE64.encode(b"0:"), "identityToken": "hunter2"}},
        });
        let patch =
            "{machine: {registries: {config: {'a.example:5000': {auth: {password: 0012}}}}}}";
        files(
            &hosts.to_string(),
            &format!("patches: [{{match: {{role: worker}}, patch: {patch}}}]"),
        )
    }

    #[test]
    fn every_form_of_talos_is_read_and_a_patch_changes_one_value() {
        assert_eq!(parse(&complete()).unwrap().feature_level(), FeatureLevel(5));
        let all = settings(&complete(), Role::Worker).kubernetes.registries;
        let of = |host| all.find(host).unwrap().1;
        assert_eq!(of("a.example:5000").auth(), Some(login("hunter2-user", "0012")));
        assert_eq!(of("a.example:5000").ca.as_ref().unwrap().expose(), pem("CERTIFICATE"));
        assert_eq!(of("a.example:5000").client_identity().unwrap().1.expose(), pem("PRIVATE KEY"));
        assert_eq!(of("docker.io").auth(), Some(login("me", "a:b")));
        assert!(matches!(of("b.example").auth(), Some(RegistryAuth::IdentityToken(_))));
        assert!(all.find("a.example").is_none());
    }

    #[test]
    fn no_secret_is_shown_and_what_is_shown_cannot_be_applied() {
        let own = settings(&complete(), Role::ControlPlane);
        let (shown, values) = (redact(&complete()), own.clone().redacted().values());
        let all = format!("{shown:?} {values:?} {own:?}");
        for secret in ["hunter2", "0012", "LS0t", &BASE64.encode(b"me:a:b")] {
            assert!(!all.contains(secret), "{secret}: {all}");
        }
        assert!(shown["a.yaml"].contains("insecureSkipVerify: true"), "{shown:?}");
        assert!(values.keys().eq(own.values().keys()) && values.len() == 9, "{values:?}");
        assert_eq!(parse(&shown).unwrap_err().matches("is redacted").count(), 9);
        let restarts = values.keys().filter(|path| KubernetesSettings::unit_of(path).is_some());
        assert_eq!(restarts.count(), 5);
    }

    #[test]
    fn a_mistake_is_named_without_its_value() {
        for (hosts, reason) in [
            ("{'*': {}}", "not HOST[:PORT]"),
            ("{'../a': {}}", "not HOST[:PORT]"),
            ("{'https://me:hunter2@a': {}}", "not HOST[:PORT]"),
            ("{'[fd00::1]:5000': {}}", "use a name"),
            ("{docker.io: {}, index.docker.io: {}}", "is set twice"),
            ("{a: hunter2}", "must be a mapping with auth, tls"),
            ("{a: {auth: {pasword: hunter2}}}", "did you mean"),
            ("{a: {auth: {password: hunter2}}}", "has auth.password; add auth.username"),
            ("{a: {auth: {username: 'me:hunter2'}}}", "colon"),
            (r#"{a: {auth: {identityToken: "hunter2\x7f"}}}"#, "control characters"),
            ("{a: {auth: {auth: 'me:hunter2'}}}", "USER:PASSWORD in base64"),
            ("{a: {tls: {ca: hunter2}}}", "certificates as PEM"),
            (&json!({"a": {"tls": {"ca": pem("PRIVATE KEY")}}}).to_string(), "certificates as PEM"),
            (
                &json!({"a": {"tls": {"clientIdentity": {"crt": pem("CERTIFICATE")}}}}).to_string(),
                "add tls.clientIdentity.key",
            ),
        ] {
            let error = parse(&files(hosts, "")).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hunter2"), "{hosts}: {error}");
            if !hosts.contains('@') {
                assert!(!format!("{:?}", redact(&files(hosts, ""))).contains("hunter2"), "{hosts}");
            }
        }
    }
}
