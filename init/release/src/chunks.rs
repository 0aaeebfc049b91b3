//! Chunks: the pieces in which programs are verified and sent.

use crate::Digest;

/// Bytes of a chunk; the last one of a component may have fewer.
pub const CHUNK: usize = muster_types::limits::MAX_RELEASE_CHUNK;

/// Computes the digests of a component while its bytes pass.
#[derive(Debug, Default)]
pub struct ChunkHasher {
    whole: blake3::Hasher,
    chunk: blake3::Hasher,
    /// Bytes in the current chunk.
    filled: usize,
    size: u64,
    chunks: Vec<Digest>,
}

impl ChunkHasher {
    pub fn update(&mut self, mut bytes: &[u8]) {
        self.whole.update(bytes);
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            let (now, rest) = bytes.split_at(bytes.len().min(CHUNK - self.filled));
            self.chunk.update(now);
            self.filled += now.len();
            if self.filled == CHUNK {
                self.end_chunk();
            }
            bytes = rest;
        }
    }

    fn end_chunk(&mut self) {
        self.chunks.push(Digest::from_bytes(*self.chunk.finalize().as_bytes()));
        self.chunk.reset();
        self.filled = 0;
    }

    /// Returns the size, the digest of all bytes, and those of the chunks.
    pub fn finish(mut self) -> (u64, Digest, Vec<Digest>) {
        if self.filled > 0 {
            self.end_chunk();
        }
        (self.size, Digest::from_bytes(*self.whole.finalize().as_bytes()), self.chunks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digests_do_not_depend_on_how_the_bytes_arrive() {
        let bytes: Vec<u8> = (0..CHUNK * 2 + 5).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let expected = vec![
            Digest::of(&bytes[..CHUNK]),
            Digest::of(&bytes[CHUNK..CHUNK * 2]),
            Digest::of(&bytes[CHUNK * 2..]),
        ];
        for piece in [1000, CHUNK - 1, CHUNK, CHUNK + 1, bytes.len()] {
            let mut hasher = ChunkHasher::default();
            bytes.chunks(piece).for_each(|piece| hasher.update(piece));
            let whole = Digest::of(&bytes);
            assert_eq!(hasher.finish(), (bytes.len() as u64, whole, expected.clone()), "{piece}");
        }
    }
}
