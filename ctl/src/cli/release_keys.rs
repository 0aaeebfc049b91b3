//! The keys that sign the releases of a new cluster.

use std::str::FromStr;

use minisign::{KeyAlgorithm, KeyPair};
use muster_release::{MinisignKey, PublicKeyError, TrustedKeys, TrustedKeysError};
use zeroize::Zeroizing;

/// Public key with which the publisher of this program signs its releases.
const PUBLISHER: Option<&str> = option_env!("MUSTER_RELEASE_KEY");

/// A value of `--release-key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReleaseKeyChoice {
    Publisher,
    /// A new key, whose private part is in the context.
    Owner,
    Given(MinisignKey),
}

impl FromStr for ReleaseKeyChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "publisher" => Ok(Self::Publisher),
            "owner" => Ok(Self::Owner),
            key => key.parse().map(Self::Given).map_err(|error: PublicKeyError| {
                format!("expected `owner`, `publisher` or a public key; {error}")
            }),
        }
    }
}

/// Error of choosing the keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReleaseKeysError {
    #[error(
        "this musterctl was built without a publisher's key\n\
         try: --release-key with that public key itself"
    )]
    NoPublisher,
    #[error(
        "this musterctl was built with a MUSTER_RELEASE_KEY that is no public key\n\
         try: --release-key owner"
    )]
    WrongPublisher,
    #[error("cannot use --release-key: {0}")]
    Keys(TrustedKeysError),
}

/// The keys that a new cluster is to trust.
pub(crate) struct NewReleaseKeys {
    pub(crate) trusted: Vec<MinisignKey>,
    /// Text of the owner's private key.
    pub(crate) private: Option<Zeroizing<String>>,
}

impl NewReleaseKeys {
    /// Without a choice, these are the owner's key, and the publisher's if this program has one.
    pub(crate) fn choose(choices: &[ReleaseKeyChoice]) -> Result<Self, ReleaseKeysError> {
        Self::with_publisher(choices, PUBLISHER.map(str::trim).filter(|key| !key.is_empty()))
    }

    /// Like [`Self::choose`] without a choice, for a local cluster. It leaves out a publisher's key that is wrong.
    pub(crate) fn by_default() -> Self {
        Self::choose(&[])
            .or_else(|_| Self::with_publisher(&[], None))
            .expect("one new key is valid")
    }

    /// Trusts the keys of a lost cluster in place of the publisher's, which that may have left out. Returns those for
    /// which there is no room.
    pub(crate) fn inherit(&mut self, keys: &[String]) -> Vec<String> {
        if !keys.is_empty() {
            self.trusted.truncate(1);
        }
        let mut add = |key: &&String| {
            let more = key.parse().ok().map(|key| [self.trusted.clone(), vec![key]].concat());
            let more = more.filter(|more| TrustedKeys::new(more.clone(), 1).is_ok());
            more.map(|more| self.trusted = more).is_some()
        };
        keys.iter().filter(|key| !add(key)).cloned().collect()
    }

    fn with_publisher(
        choices: &[ReleaseKeyChoice],
        publisher: Option<&str>,
    ) -> Result<Self, ReleaseKeysError> {
        let mut choices = choices.to_vec();
        if choices.is_empty() {
            choices.push(ReleaseKeyChoice::Owner);
            choices.extend(publisher.map(|_| ReleaseKeyChoice::Publisher));
        }
        if choices.iter().filter(|choice| **choice == ReleaseKeyChoice::Owner).count() > 1 {
            return Err(ReleaseKeysError::Keys(TrustedKeysError::Twice));
        }
        let (mut trusted, mut private) = (Vec::new(), None);
        for choice in choices {
            trusted.push(match choice {
                ReleaseKeyChoice::Given(key) => key,
                ReleaseKeyChoice::Publisher => {
                    let key = publisher.ok_or(ReleaseKeysError::NoPublisher)?;
                    key.parse().map_err(|_| ReleaseKeysError::WrongPublisher)?
                }
                ReleaseKeyChoice::Owner => {
                    let (public, text) = generate();
                    private = Some(text);
                    public
                }
            });
        }
        TrustedKeys::new(trusted.clone(), 1).map_err(ReleaseKeysError::Keys)?;
        Ok(Self { trusted, private })
    }
}

/// Returns a new public key, and the file of its private key without a password.
pub(crate) fn generate() -> (MinisignKey, Zeroizing<String>) {
    let pair = KeyPair::generate_unencrypted_keypair(KeyAlgorithm::Ed25519)
        .expect("the system has random numbers");
    let private = pair.sk.to_box(Some("Muster release key")).expect("memory takes it");
    let public = pair.pk.to_base64().parse().expect("minisign writes its own format");
    (public, Zeroizing::new(private.into_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(words: &[&str], publisher: Option<&str>) -> Result<NewReleaseKeys, ReleaseKeysError> {
        let choices: Vec<_> = words.iter().map(|word| word.parse().unwrap()).collect();
        NewReleaseKeys::with_publisher(&choices, publisher)
    }

    #[test]
    fn the_owner_and_the_publisher_are_trusted_unless_keys_are_named() {
        let [publisher, other] = [(); 2].map(|()| generate().0);
        let built_in = Some(publisher.as_str());
        let both = choose(&[], built_in).unwrap();
        assert!(both.private.is_some() && both.trusted[1..] == [publisher.clone()]);
        assert_eq!(choose(&[], None).unwrap().trusted.len(), 1);
        let owner = choose(&["owner"], built_in).unwrap();
        assert!(owner.private.is_some() && !owner.trusted.contains(&publisher));
        let named = choose(&["publisher", other.as_str()], built_in).unwrap();
        assert!(named.private.is_none() && named.trusted == [publisher, other]);
    }

    #[test]
    fn a_rebuilt_cluster_trusts_the_old_keys_that_fit_and_no_new_publisher() {
        let publisher = generate().0;
        let mut keys = choose(&[], Some(publisher.as_str())).unwrap();
        let owner = keys.trusted[0].clone();
        let old: Vec<_> = (0..40).map(|_| generate().0.to_string()).collect();
        let left_out = keys.inherit(&old);
        let trusted: Vec<_> = keys.trusted[1..].iter().map(ToString::to_string).collect();
        assert!(keys.trusted[0] == owner && !left_out.is_empty());
        assert_eq!([trusted, left_out].concat(), old);
    }

    #[test]
    fn a_missing_a_wrong_and_a_repeated_key_are_refused() {
        let key = generate().0;
        assert!(matches!(choose(&["publisher"], None), Err(ReleaseKeysError::NoPublisher)));
        assert!(matches!(choose(&[], Some("RW")), Err(ReleaseKeysError::WrongPublisher)));
        for twice in [["owner"; 2], ["publisher", key.as_str()]] {
            assert!(matches!(choose(&twice, Some(key.as_str())), Err(ReleaseKeysError::Keys(_))));
        }
        assert!("RWQ".parse::<ReleaseKeyChoice>().is_err());
    }
}
