//! Ids of commands that take effect once.

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// 128 bits that all attempts of a command share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId(pub u64, pub u64);

impl RequestId {
    /// Derives an id from values that together identify a request.
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut context = Context::new(&SHA256);
        for part in parts {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let digest = context.finish();
        let (words, _) = digest.as_ref().as_chunks();
        Self(u64::from_be_bytes(words[0]), u64::from_be_bytes(words[1]))
    }

    /// Derives the id of a further command of the same request.
    #[must_use]
    pub fn step(self, number: u64) -> Self {
        Self::of(&[&self.0.to_be_bytes(), &self.1.to_be_bytes(), &number.to_be_bytes()])
    }
}
