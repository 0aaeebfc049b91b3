//! Limits on what peers may use, in total and per key. All of them are pure: the time is an
//! argument, and no limiter does I/O or decides what follows a rejection.
//!
//! - [`RateLimiter`]: events per key over time.
//! - [`ConcurrencyLimiter`]: permits held at the same time, in total and per key.
//! - [`SourceAddress`]: the key of unauthenticated peers.

pub(crate) mod handshakes;
mod source;

pub use muster_types::concurrency::{ConcurrencyLimiter, ConcurrencyPermit};
pub use muster_types::rate::RateLimiter;
pub use source::SourceAddress;
