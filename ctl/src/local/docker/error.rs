//! Errors of the Docker provider.

use crate::files::FileError;

/// Error of using Docker.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DockerError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "docker is not on the PATH\ntry: install Docker 20.10 or newer (Debian: apt install docker.io)"
    )]
    NotInstalled,
    #[error(
        "this user may not use Docker at {0}\n\
         try: `sudo usermod -aG docker $USER`, then log in again"
    )]
    Denied(String),
    #[error(
        "Docker does not answer at {endpoint}: {said}\n\
         try: start Docker, or choose another engine with `docker context use` or DOCKER_HOST"
    )]
    NoAnswer { endpoint: String, said: String },
    #[error(
        "cannot run nodes in Docker at {endpoint}: {why}\n\
         try: another engine, with `docker context use` or DOCKER_HOST"
    )]
    Unfit { endpoint: String, why: &'static str },
    #[error(
        "the cluster is in Docker at {own}, but docker now uses {now}\n\
         try: the command with DOCKER_HOST={own}"
    )]
    OtherEngine { own: String, now: String },
    #[error(
        "{0} is neither a file nor an image in Docker\n\
         try: --image with the node image's file from deploy/package.sh, or `docker pull` it first"
    )]
    NoImage(String),
    #[error("cannot use {image}: {why}\ntry: --image with the node image of a release of Muster")]
    WrongImage { image: String, why: String },
    #[error(
        "Docker already has a {kind} {name}\nnothing was changed\ntry: another --name, or `docker {kind} rm {name}` if it is left over"
    )]
    NameInUse { kind: &'static str, name: String },
    #[error(
        "cannot publish port {port} of 127.0.0.1 for {container}: {reason}\n\
         try: stop the program that `ss -ltunp sport = {port}` shows"
    )]
    PortInUse { container: String, port: u16, reason: std::io::Error },
    #[error("no free port on 127.0.0.1\ntry: `ss -ltunp`, and stop what listens there")]
    NoPort,
    #[error(
        "the container {0} is gone\ntry: make an empty one with `musterctl cluster wipe`, or destroy the cluster"
    )]
    Gone(String),
    #[error("cannot {action}: {said}")]
    Command { action: &'static str, said: String },
}
