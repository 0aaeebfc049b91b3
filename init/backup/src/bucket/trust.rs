//! Decides which certificate a bucket's server may have. A self-signed one usually has CA:TRUE, which rustls refuses
//! of a server. Like OpenSSL, this takes it if it is itself among the trusted ones.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tracing::debug;

use super::error::RequestFailure;

/// Returns settings that trust the system's certificates, and those in `named`.
pub(super) fn client_config(named: Option<&str>) -> Result<ClientConfig, RequestFailure> {
    let unusable = |why: &dyn std::fmt::Display| {
        RequestFailure::Settings(format!("`ca` or AWS_CA_BUNDLE has no usable certificate: {why}"))
    };
    let pem = CertificateDer::pem_slice_iter(named.unwrap_or_default().as_bytes());
    let mut trusted = pem.collect::<Result<Vec<_>, _>>().map_err(|error| unusable(&error))?;
    if named.is_some() && trusted.is_empty() {
        return Err(unusable(&"it must be PEM"));
    }
    // A system without certificates can still use a named one, or plain HTTP.
    let of_system = rustls_native_certs::load_native_certs();
    debug!(errors = ?of_system.errors, count = of_system.certs.len(), "read the system's certificates");
    trusted.extend(of_system.certs);
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let provider = muster_pki::tls::general_provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|error| RequestFailure::Settings(error.to_string()))?;
    let verifier = Arc::new(Verifier { trusted, roots, algorithms });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Checks the dates and the name of a certificate that needs no issuer.
fn check_trusted(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now) = (certificate.validity(), now.as_secs().cast_signed());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    // Without options, `openssl req -x509` writes the name only into the subject.
    let mut common_names =
        certificate.subject().iter_common_name().filter_map(|it| it.as_str().ok());
    if matches!(certificate.subject_alternative_name(), Ok(None))
        && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str()))
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.iter().any(|one| one == end_entity) {
            check_trusted(end_entity, name, now)?;
        } else {
            let (parsed, all) = (ParsedCertificate::try_from(end_entity)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                all,
            )?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
