//! The credentials with which a node pulls images.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};
use serde_json::json;

/// The credentials for one host. Those that it lacks are empty. Never printed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryLogin {
    pub username: String,
    pub password: String,
    pub identity_token: String,
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryLogin(redacted)")
    }
}

/// The credentials by the `HOST[:PORT]` that the runtime contacts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogins(pub BTreeMap<String, RegistryLogin>);

impl RegistryLogins {
    /// Returns the login for a host, with that host.
    pub fn get(&self, host: &str) -> Option<(&str, &RegistryLogin)> {
        self.0.get_key_value(host).map(|(host, login)| (host.as_str(), login))
    }

    /// Returns tables of containerd's configuration, each after a line break. A header in a mirror's file would need no
    /// restart, but containerd 1 does not give that to the server of a registry's tokens.
    pub(crate) fn as_containerd_tables(&self) -> String {
        self.0.iter().fold(String::new(), |mut tables, (host, login)| {
            // A string of JSON is one of TOML.
            let [host, username, password, token] =
                [host, &login.username, &login.password, &login.identity_token].map(|s| json!(s));
            write!(
                tables,
                "\n[plugins.\"io.containerd.grpc.v1.cri\".registry.configs.{host}.auth]\n\
                 username = {username}\npassword = {password}\nidentitytoken = {token}"
            )
            .expect("writing to memory does not fail");
            tables
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_in_its_string_and_out_of_messages() {
        let password = "hunter2\"\n[grpc]\\".to_owned();
        let login = RegistryLogin { username: "me".into(), password, ..RegistryLogin::default() };
        let logins = RegistryLogins([("a.example:5000".to_owned(), login)].into());
        let expected = r#"
[plugins."io.containerd.grpc.v1.cri".registry.configs."a.example:5000".auth]
username = "me"
password = "hunter2\"\n[grpc]\\"
identitytoken = """#;
        assert_eq!(logins.as_containerd_tables(), expected);
        assert!(!format!("{logins:?}").contains("hunter2"));
    }
}
