//! Public keys of age as text (<https://c2sp.org/age>), in their two kinds. The crate `muster-age` encrypts.

/// The digits of Bech32, by their value.
pub(super) const DIGITS: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";

const X25519_PREFIX: &str = "age1";
const X25519_LENGTH: usize = 62;

/// No key of X25519 begins like this, because `1` is no digit.
pub(super) const POST_QUANTUM_PREFIX: &str = "age1pq1";
const POST_QUANTUM_LENGTH: usize = 1959;

/// Characters that a message shows of each end of a post-quantum key.
const SHOWN_END: usize = 16;

pub(super) const PATTERN: &str = r"^(age1[02-9ac-hj-np-z]{58}|age1pq1[02-9ac-hj-np-z\s]+)$";

pub(super) fn is_post_quantum(key: &str) -> bool {
    key.starts_with(POST_QUANTUM_PREFIX)
}

/// Returns a public key of age in one line. The private key is an easy mistake, so no message repeats the text.
pub fn parse_age_key(text: &str) -> Result<String, String> {
    if is_post_quantum(text) {
        return parse_post_quantum(text);
    }
    if text.contains("AGE-SECRET-KEY-") {
        return Err(
            "is a private key; use the public one, which `age-keygen -y FILE` prints".into()
        );
    }
    // Without the checksum: release 0.2.0 has stored keys that it did not verify.
    let has_digits = |rest: &str| rest.chars().all(|c| DIGITS.contains(c));
    if text.len() == X25519_LENGTH && text.strip_prefix(X25519_PREFIX).is_some_and(has_digits) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "is not a public key of age: {POST_QUANTUM_PREFIX}… with {POST_QUANTUM_LENGTH} characters, or \
         {X25519_PREFIX}… with {X25519_LENGTH}; `age-keygen -y FILE` prints it"
    ))
}

/// Like [`parse_age_key`], for a field that has never had a mistyped key.
pub(crate) fn parse_intact_age_key(text: &str) -> Result<String, String> {
    let key = parse_age_key(text)?;
    let is_intact = checksum_remainder(&key) == Some(1);
    if is_intact { Ok(key) } else { Err("is mistyped; copy it again".to_owned()) }
}

/// People break so long a key into lines, and YAML joins those with spaces.
fn parse_post_quantum(text: &str) -> Result<String, String> {
    let key: String = text.split_ascii_whitespace().collect();
    let length = key.chars().count();
    if length != POST_QUANTUM_LENGTH {
        return Err(format!(
            "has {length} characters, and a post-quantum key has {POST_QUANTUM_LENGTH}; copy it again"
        ));
    }
    if checksum_remainder(&key) != Some(1) {
        return Err("is mistyped; copy it again".to_owned());
    }
    Ok(key)
}

/// Returns the remainder of BIP 173, which is 1 for an intact key. `None` if a character is no digit.
pub(super) fn checksum_remainder(key: &str) -> Option<usize> {
    const GENERATOR: [usize; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
    let (name, data) = key.rsplit_once('1')?;
    let high_bits = name.bytes().map(|byte| usize::from(byte >> 5));
    let low_bits = name.bytes().map(|byte| usize::from(byte & 31));
    let data: Vec<_> = data.chars().map(|c| DIGITS.find(c)).collect::<Option<_>>()?;
    let mut remainder = 1;
    for value in high_bits.chain([0]).chain(low_bits).chain(data) {
        let top = remainder >> 25;
        remainder = ((remainder & 0x01ff_ffff) << 5) ^ value;
        for (bit, term) in GENERATOR.iter().enumerate() {
            if top & (1 << bit) != 0 {
                remainder ^= term;
            }
        }
    }
    Some(remainder)
}

/// Returns only both ends of a post-quantum key, and any other text as it is. The end has the checksum of the whole key.
pub(super) fn abbreviated(text: &str) -> String {
    if !is_post_quantum(text) {
        return text.to_owned();
    }
    let start = &text[..text.floor_char_boundary(SHOWN_END)];
    let end = &text[text.floor_char_boundary(text.len().saturating_sub(SHOWN_END))..];
    format!("{start}…{}", end.trim_end())
}
