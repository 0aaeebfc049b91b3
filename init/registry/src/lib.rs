//! Releases in an OCI registry: an artifact whose one layer is the release file, and an index of these by architecture.

mod probe;

use std::error::Error;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256, digest};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use muster_release::{Architecture, CHUNK};
use muster_types::error::chain;
use muster_types::text::sanitize_within;
use oci_client::Client;
use oci_client::client::ClientConfig;
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::manifest::{
    IMAGE_CONFIG_MEDIA_TYPE, IMAGE_DOCKER_CONFIG_MEDIA_TYPE, ImageIndexEntry,
    OCI_IMAGE_INDEX_MEDIA_TYPE, OCI_IMAGE_MEDIA_TYPE, OciDescriptor, OciManifest,
};
use oci_client::secrets::RegistryAuth;
pub use oci_client::{Reference, RegistryOperation};
use serde_json::{Value, json};

use self::probe::probe;

const ARTIFACT_TYPE: &str = "application/vnd.muster.release.v1";
const LAYER_TYPE: &str = "application/vnd.muster.release.v1.tar";

/// The configuration of an artifact that has none, and its type (OCI Image Specification, "Guidance for an empty descriptor").
const EMPTY: &[u8] = b"{}";
const EMPTY_TYPE: &str = "application/vnd.oci.empty.v1+json";

/// Bytes of a release file: its programs, and room for the manifest and the headers.
const MAX_FILE: u64 = muster_release::MAX_SIZE + (1 << 20);

/// Time limit for a connection, and for a download that gets no byte.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Bytes of a registry's own words in an error.
const MAX_REASON: usize = 400;

/// Failure of a pull or a push.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "{0:?} is no reference with a registry and a tag or digest, such as registry.example.com/muster:0.2.0"
    )]
    Reference(String),
    #[error("{registry} refuses the request {credentials}\ntry: docker login {registry}")]
    Denied { registry: String, credentials: String },
    #[error(
        "the registry {0} names a token service that has no TLS or no valid URL\n\
         try: give the registry's realm an https:// URL, or the registry's own address"
    )]
    TokenService(String),
    #[error(
        "the registry has no {0}\ntry: check the name and the tag, or `musterctl release push`"
    )]
    NotFound(String),
    #[error(
        "cannot reach the registry {registry}: {why}\n\
         try: check its address; SSL_CERT_FILE names a private CA, and --plain-http is for a registry without TLS"
    )]
    Unreachable { registry: String, why: String },
    #[error("the transfer of {reference} failed: {why}\ntry: again")]
    Transfer { reference: String, why: String },
    #[error(
        "the registry {0} does not say where to upload: its answer has no header Location\n\
         try: check whether a proxy in front of the registry removes that header"
    )]
    NoUploadAddress(String),
    #[error(
        "{0} is not a release of Muster, but a container image or another artifact\n\
         try: a reference that `musterctl release push` has written; `musterctl upgrade --os` updates the OS"
    )]
    NotARelease(String),
    #[error(
        "{reference} has no release for {wanted}, only for: {found}\ntry: a reference with that architecture"
    )]
    NoArchitecture { reference: String, wanted: Architecture, found: String },
    #[error(
        "{reference} is for several architectures: {found}\ntry: --architecture x86_64, or aarch64"
    )]
    SeveralArchitectures { reference: String, found: String },
    #[error(
        "cannot keep the download: {0}\ntry: free some space, or set TMPDIR to another directory"
    )]
    Store(io::Error),
    #[error("cannot read the release: {0}")]
    Read(io::Error),
}

impl RegistryError {
    /// Returns the message without its second line, which is advice for the command line.
    pub fn reason(&self) -> String {
        self.to_string().lines().take(1).collect()
    }
}

/// Parses a reference. There is no default registry and no default tag, so that a mistyped path goes nowhere.
pub fn parse_reference(text: &str) -> Result<Reference, RegistryError> {
    let bare = text.strip_prefix("oci://").unwrap_or(text);
    let is_complete = bare.split_once('/').is_some_and(|(host, rest)| {
        (host.contains(['.', ':']) || host == "localhost") && rest.contains(':')
    });
    let reference = bare.parse().ok().filter(|_| is_complete);
    reference.ok_or_else(|| RegistryError::Reference(text.to_owned()))
}

/// Returns the name that OCI has for an architecture.
const fn platform(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::X86_64 => "amd64",
        Architecture::Aarch64 => "arm64",
    }
}

/// The credentials for a registry.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has a password")]
pub struct Credentials {
    /// User and password. A public repository needs none.
    pub login: Option<(String, String)>,
    /// For an error. Reads well after "refuses the request".
    pub description: String,
}

/// A connection to the registry of one reference.
#[expect(missing_debug_implementations, reason = "it has a password")]
pub struct Registry {
    client: Client,
    reference: Reference,
    auth: RegistryAuth,
    credentials: String,
}

impl Registry {
    /// Connects with TLS, unless `plain_http` is set. As for Docker, a registry on loopback may lack TLS.
    pub async fn connect(
        reference: Reference,
        operation: RegistryOperation,
        plain_http: bool,
        Credentials { login, description: credentials }: Credentials,
    ) -> Result<Self, RegistryError> {
        let auth = login.map_or(RegistryAuth::Anonymous, |(user, password)| {
            RegistryAuth::Basic(user, password)
        });
        let unreachable = |error: &(dyn Error + 'static)| RegistryError::Unreachable {
            registry: reference.registry().to_owned(),
            why: sanitize_within(&chain(error), MAX_REASON),
        };
        let failed = |error: OciDistributionError| match error {
            OciDistributionError::RequestError(_) => unreachable(&error),
            _ => classify(&error, &reference, &credentials),
        };
        let host = reference.resolve_registry();
        let access = probe(host, plain_http, TIMEOUT).await.map_err(|error| unreachable(&error))?;
        let config = ClientConfig {
            protocol: access.protocol,
            trusted_token_origins: [(host.to_owned(), access.token_origins)].into(),
            // Some registries take no chunks, or only large ones.
            use_monolithic_push: true,
            connect_timeout: Some(TIMEOUT),
            // This limit would count the whole time of an upload.
            read_timeout: (operation == RegistryOperation::Pull).then_some(TIMEOUT),
            ..ClientConfig::default()
        };
        let client = Client::try_from(config).map_err(failed)?;
        client.auth(&reference, &auth, operation).await.map_err(failed)?;
        Ok(Self { client, reference, auth, credentials })
    }

    fn failed(&self) -> impl Fn(OciDistributionError) -> RegistryError {
        |error| classify(&error, &self.reference, &self.credentials)
    }

    /// Begins the download of the release. Returns its size and its bytes, whose digest is checked at their end.
    /// `architecture` selects the entry of an index.
    pub async fn pull(
        &self,
        architecture: Option<Architecture>,
    ) -> Result<(u64, BoxStream<'static, Result<Bytes, RegistryError>>), RegistryError> {
        let layer = self.find_layer(architecture).await?;
        let size = u64::try_from(layer.size).ok().filter(|size| *size <= MAX_FILE);
        let size = size.ok_or_else(|| RegistryError::NotARelease(self.reference.whole()))?;
        // By digest alone: the descriptor could name other servers.
        let blob = self.client.pull_blob_stream(&self.reference, layer.digest.as_str()).await;
        let (reference, credentials, mut received) =
            (self.reference.clone(), self.credentials.clone(), 0);
        let pieces = blob.map_err(self.failed())?.stream.map(move |bytes| {
            let bytes = bytes.map_err(|error| classify(&error.into(), &reference, &credentials))?;
            received += bytes.len() as u64;
            if received > size {
                let why = "the layer is larger than its manifest says".to_owned();
                return Err(RegistryError::Transfer { reference: reference.whole(), why });
            }
            Ok(bytes)
        });
        Ok((size, pieces.boxed()))
    }

    async fn find_layer(
        &self,
        architecture: Option<Architecture>,
    ) -> Result<OciDescriptor, RegistryError> {
        let fetch = async |reference: &Reference| {
            let fetched = self.client.pull_manifest(reference, &self.auth).await;
            fetched.map(|(manifest, _)| manifest).map_err(self.failed())
        };
        let mut manifest = fetch(&self.reference).await?;
        if let OciManifest::ImageIndex(index) = &manifest {
            let entry = select(&index.manifests, architecture, self.reference.whole())?;
            manifest = fetch(&self.reference.clone_with_digest(entry.digest.clone())).await?;
        }
        only_layer(manifest).ok_or_else(|| RegistryError::NotARelease(self.reference.whole()))
    }

    /// Uploads a release for each architecture, and then their index. Returns the digest of the index.
    pub async fn push(&self, releases: Vec<(Architecture, File)>) -> Result<String, RegistryError> {
        let config = descriptor(EMPTY_TYPE, EMPTY);
        let digest = digest_of(EMPTY);
        let pushed = self.client.push_blob(&self.reference, EMPTY, &digest).await;
        self.confirm_blob(pushed, &digest).await?;
        let mut manifests = Vec::new();
        for (architecture, file) in releases {
            let layer = self.push_layer(file).await?;
            let manifest = json!({ "config": config, "layers": [layer] });
            let mut entry = self.push_document(OCI_IMAGE_MEDIA_TYPE, manifest).await?;
            entry["platform"] = json!({ "os": "linux", "architecture": platform(architecture) });
            manifests.push(entry);
        }
        let index = json!({ "manifests": manifests });
        let index = self.push_document(OCI_IMAGE_INDEX_MEDIA_TYPE, index).await?;
        Ok(index["digest"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns the descriptor of the layer.
    async fn push_layer(&self, mut file: File) -> Result<Value, RegistryError> {
        let (mut hash, mut size) = (Context::new(&SHA256), 0);
        for chunk in chunks(&file) {
            let chunk = chunk.map_err(RegistryError::Read)?;
            hash.update(&chunk);
            size += chunk.len() as u64;
        }
        file.rewind().map_err(RegistryError::Read)?;
        let digest = format!("sha256:{}", HEXLOWER.encode(hash.finish().as_ref()));
        let body = stream::iter(chunks(file).map(|chunk| Ok(chunk?.into())));
        let pushed = self.client.push_blob_stream(&self.reference, body, &digest, Some(size)).await;
        self.confirm_blob(pushed, &digest).await?;
        Ok(json!({ "mediaType": LAYER_TYPE, "digest": digest, "size": size }))
    }

    /// Judges the upload of a blob. An upload needs the header `Location` at its start, but not at its end.
    /// oci-client gives the same error for both, so the registry must say whether it has the blob.
    async fn confirm_blob(
        &self,
        pushed: Result<String, OciDistributionError>,
        digest: &str,
    ) -> Result<(), RegistryError> {
        if !matches!(pushed, Err(OciDistributionError::RegistryNoLocationError)) {
            return pushed.map(drop).map_err(self.failed());
        }
        if self.client.blob_exists(&self.reference, digest).await.map_err(self.failed())? {
            Ok(())
        } else {
            Err(RegistryError::NoUploadAddress(self.reference.registry().to_owned()))
        }
    }

    /// Uploads a manifest by its digest, or the index under the tag. Returns its descriptor.
    async fn push_document(&self, kind: &str, mut document: Value) -> Result<Value, RegistryError> {
        document["schemaVersion"] = 2.into();
        document["mediaType"] = kind.into();
        document["artifactType"] = ARTIFACT_TYPE.into();
        let bytes = document.to_string().into_bytes();
        let described = descriptor(kind, &bytes);
        let target = match kind {
            OCI_IMAGE_INDEX_MEDIA_TYPE => self.reference.clone(),
            _ => self.reference.clone_with_digest(digest_of(&bytes)),
        };
        let header = kind.parse().expect("a media type is a header's value");
        let pushed = self.client.push_manifest_raw(&digest_as_tag(target), bytes, header).await;
        pushed.map_err(self.failed())?;
        Ok(described)
    }
}

/// Moves a reference's digest into the place of its tag. The URL of the manifest stays the same, so no tag is created.
/// If the answer to an upload has no `Location`, as from Amazon ECR, oci-client 0.20 panics unless that URL ends with the tag.
fn digest_as_tag(reference: Reference) -> Reference {
    let Some(digest) = reference.digest() else { return reference };
    let registry = reference.registry().to_owned();
    Reference::with_tag(registry, reference.repository().to_owned(), digest.to_owned())
}

fn chunks(mut file: impl io::Read) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK);
        let read = file.by_ref().take(CHUNK as u64).read_to_end(&mut chunk);
        read.map(|count| (count > 0).then_some(chunk)).transpose()
    })
}

fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(digest(&SHA256, bytes).as_ref()))
}

fn descriptor(kind: &str, bytes: &[u8]) -> Value {
    json!({ "mediaType": kind, "digest": digest_of(bytes), "size": bytes.len() })
}

/// Selects the entry of an index. Without an architecture there must be only one.
fn select(
    entries: &[ImageIndexEntry],
    wanted: Option<Architecture>,
    reference: String,
) -> Result<&ImageIndexEntry, RegistryError> {
    let name = |entry: &ImageIndexEntry| {
        entry.platform.as_ref().map(|platform| platform.architecture.to_string())
    };
    let found = entries.iter().filter_map(name).collect::<Vec<_>>().join(", ");
    let found = sanitize_within(&found, MAX_REASON);
    match (entries, wanted) {
        ([], _) => Err(RegistryError::NotARelease(reference)),
        ([only], _) if wanted.is_none() || only.platform.is_none() => Ok(only),
        (_, None) => Err(RegistryError::SeveralArchitectures { reference, found }),
        (_, Some(wanted)) => entries
            .iter()
            .find(|entry| name(entry).as_deref() == Some(platform(wanted)))
            .ok_or(RegistryError::NoArchitecture { reference, wanted, found }),
    }
}

/// Returns the one layer of an artifact. Its type does not matter, so that any tool can push a release.
fn only_layer(manifest: OciManifest) -> Option<OciDescriptor> {
    let OciManifest::Image(mut manifest) = manifest else { return None };
    let is_image = [IMAGE_CONFIG_MEDIA_TYPE, IMAGE_DOCKER_CONFIG_MEDIA_TYPE]
        .contains(&manifest.config.media_type.as_str());
    let layer = manifest.layers.pop().filter(|_| manifest.layers.is_empty())?;
    (!is_image || layer.media_type == LAYER_TYPE).then_some(layer)
}

fn classify(
    error: &OciDistributionError,
    reference: &Reference,
    credentials: &str,
) -> RegistryError {
    use OciErrorCode::{Denied, ManifestUnknown, NameUnknown, NotFound, Unauthorized};
    let status = match error {
        OciDistributionError::UntrustedTokenRealm { .. } => {
            return RegistryError::TokenService(reference.registry().to_owned());
        }
        // Any other status is a fault of the token service, and says nothing about the login or the release.
        OciDistributionError::UnauthorizedError { .. }
        | OciDistributionError::AuthenticationFailure { status: 400..=403, .. } => 401,
        OciDistributionError::ServerError { code, .. } => *code,
        OciDistributionError::RegistryError { envelope, .. } => {
            match envelope.errors.first().map(|first| &first.code) {
                Some(Unauthorized | Denied) => 401,
                Some(ManifestUnknown | NameUnknown | NotFound) => 404,
                _ => 0,
            }
        }
        _ => 0,
    };
    match status {
        401 | 403 => RegistryError::Denied {
            registry: reference.registry().to_owned(),
            credentials: credentials.to_owned(),
        },
        404 => RegistryError::NotFound(reference.whole()),
        _ => RegistryError::Transfer {
            reference: reference.whole(),
            why: sanitize_within(&chain(error), MAX_REASON),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_names_its_registry_and_its_tag() {
        let digest = format!("r.example/m@{}", digest_of(EMPTY));
        for text in ["r.example/a/m:1", "oci://localhost/m:v1", "127.0.0.1:5000/m:1", &digest] {
            assert!(parse_reference(text).is_ok(), "{text}");
        }
        for text in ["m.release", "m:1", "dist/m:1", "dist.2/m.release", "./a/m:1", "/a.b/m:1"] {
            assert!(parse_reference(text).is_err(), "{text}");
        }
    }
}
