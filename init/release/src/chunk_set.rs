//! Sets of a release's chunks.

/// The chunks of a release that a node has, by their numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkSet(Vec<bool>);

impl ChunkSet {
    /// Returns the empty set for a release of `len` chunks.
    pub fn none(len: usize) -> Self {
        Self(vec![false; len])
    }

    /// Adds or removes a chunk. A number beyond the last one is ignored.
    pub fn set(&mut self, number: usize, is_held: bool) {
        if let Some(held) = self.0.get_mut(number) {
            *held = is_held;
        }
    }

    pub fn contains(&self, number: usize) -> bool {
        self.0.get(number).copied().unwrap_or_default()
    }

    /// Returns true if no chunk is missing.
    pub fn is_full(&self) -> bool {
        self.0.iter().all(|held| *held)
    }

    /// Returns the numbers that are not in the set.
    pub fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|number| !self.0[*number])
    }

    /// Encodes the set: a bit for each chunk, the lowest one of the first byte first.
    pub fn to_bytes(&self) -> Vec<u8> {
        let byte =
            |bits: &[bool]| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
        self.0.chunks(8).map(byte).collect()
    }

    /// Parses the set of a release of `len` chunks. `None` if the bytes are for another number.
    pub fn from_bytes(bytes: &[u8], len: usize) -> Option<Self> {
        if bytes.len() != len.div_ceil(8) {
            return None;
        }
        let mut bits = bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let set = Self(bits.by_ref().take(len).collect());
        bits.all(|bit| !bit).then_some(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_has_one_encoding() {
        let mut set = ChunkSet::none(10);
        assert_eq!(set.missing().count(), 10);
        for number in [0, 3, 9, 10] {
            set.set(number, true);
        }
        assert_eq!(set.to_bytes(), [0b1001, 0b10]);
        assert_eq!(ChunkSet::from_bytes(&[0b1001, 0b10], 10), Some(set.clone()));
        for wrong in [&[0b1001][..], &[0, 0, 0], &[0, 0b100]] {
            assert_eq!(ChunkSet::from_bytes(wrong, 10), None, "{wrong:?}");
        }
        let missing: Vec<_> = set.missing().collect();
        for number in missing {
            set.set(number, true);
        }
        assert!(set.is_full() && set.contains(9) && !set.contains(10));
    }
}
