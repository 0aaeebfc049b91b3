//! The maintenance mode: the API of a machine whose `musterd` does not serve, and the search for machines on a link.

pub mod access;
pub mod clearance;
pub mod client;
pub mod discovery;
pub mod messages;
pub mod proof;
pub mod server;
#[cfg(test)]
mod tests;

/// TCP port of the API, and UDP port of the search.
pub const PORT: u16 = 50001;
