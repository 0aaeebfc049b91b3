//! The HTTP client for addresses inside the cluster or on this machine.
//!
//! It takes no proxy from the environment, follows no redirect, trusts none of the system's authorities, and opens a
//! connection for each request. Its caller sets the limits of time and size.

use std::error::Error;
use std::{io, iter};

use reqwest::redirect::Policy;
pub use reqwest::{Body, Client, Method, StatusCode};
use rustls::{ClientConfig, RootCertStore};

/// Returns a client with these authorities and this certificate.
pub fn client(tls: ClientConfig) -> io::Result<Client> {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(Policy::none())
        .pool_max_idle_per_host(0);
    builder.build().map_err(root_cause)
}

/// Returns a client for URLs that begin with `http://`.
pub fn plain_client() -> io::Result<Client> {
    let tls = ClientConfig::builder_with_provider(muster_pki::tls::general_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    client(tls.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// Returns the first cause of an error. The errors above it only name layers of the client, and the URL.
pub fn root_cause(error: reqwest::Error) -> io::Error {
    let outermost: &dyn Error = &error.without_url();
    let cause = iter::successors(Some(outermost), |&error| error.source()).last();
    io::Error::other(cause.unwrap_or(outermost).to_string())
}
