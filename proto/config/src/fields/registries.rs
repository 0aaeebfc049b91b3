//! Fields of the cluster's configuration for the credentials and certificates of registries.

use muster_types::FeatureLevel;
use muster_types::kubernetes::CONTAINERD;

use super::super::field::Patchability::Always;
use super::super::field::RestartTarget::Kubernetes;
use super::super::field::{ChangeImpact, Field, FieldDefinition, Records};
use super::super::kind::{self, Kind};
use super::super::limits::MAX_REGISTRIES;
use super::super::{SecretText, registry_values as value};
use super::table;

static HOST: Kind<String> = Kind::text(["host", "hosts"], "^[A-Za-z0-9.:-]+$", value::host);
static NAME: Kind<SecretText> = Kind::scalar(["text", "texts"], value::username);
static TEXT: Kind<SecretText> = Kind::scalar(["text", "texts"], value::credential);
static PAIR: Kind<SecretText> = Kind::scalar(["base64", "base64"], value::encoded_login);
static CERTIFICATES: Kind<SecretText> = Kind::scalar(["PEM", "PEM"], value::certificates);
static KEY: Kind<SecretText> = Kind::scalar(["PEM", "PEM"], value::private_key);

/// A field of a host that no reader may see.
pub(in super::super) type SecretField = Field<Option<SecretText>>;

pub(in super::super) static USERNAME: SecretField =
    Field::optional("auth.username", &NAME, "").doc("Name of the user.");
pub(in super::super) static PASSWORD: SecretField =
    Field::optional("auth.password", &TEXT, "").doc("Its password.");
pub(in super::super) static AUTH: SecretField =
    Field::optional("auth.auth", &PAIR, "").doc("`USER:PASSWORD` in base64.");
pub(in super::super) static IDENTITY_TOKEN: SecretField =
    Field::optional("auth.identityToken", &TEXT, "")
        .doc("Token that is exchanged for an access token.");
pub(in super::super) static CA: SecretField = Field::optional("tls.ca", &CERTIFICATES, "")
    .doc("Authorities that are trusted next to those of the system.");
pub(in super::super) static CLIENT_CERTIFICATE: SecretField =
    Field::optional("tls.clientIdentity.crt", &CERTIFICATES, "")
        .doc("Certificate that the nodes show.");
pub(in super::super) static CLIENT_KEY: SecretField =
    Field::optional("tls.clientIdentity.key", &KEY, "").doc("Its key.");
pub(in super::super) static SKIP_VERIFY: Field<bool> =
    Field::with_default("tls.insecureSkipVerify", &kind::BOOLEAN, "false")
        .doc("Accepts any certificate of the host.");

static OF_HOST: [&FieldDefinition; 8] = [
    USERNAME.entry(),
    PASSWORD.entry(),
    AUTH.entry(),
    IDENTITY_TOKEN.entry(),
    CA.entry(),
    CLIENT_CERTIFICATE.entry(),
    CLIENT_KEY.entry(),
    SKIP_VERIFY.entry(),
];

table! {
    REGISTRY_CONFIG: Records =
        Field::records("machine.registries.config", &HOST, &OF_HOST, MAX_REGISTRIES)
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(CONTAINERD)))
        .doc("Credentials and certificates for each registry or mirror, by its `HOST[:PORT]`.")
        .note("Certificates and keys are PEM, plain or in base64. Only a change of `auth` needs the restart.")
        .example("{registry.example.com: {auth: {username: nodes, password: PASSWORD}}}");
}
