//! Every dependency comes from the registry, under a licence that `deny.toml` accepts.

use anyhow::Result;
use muster_structure::licences::{Licences, problems};

#[test]
fn every_dependency_has_an_accepted_licence_and_origin() -> Result<()> {
    assert_eq!(problems()?, Vec::<String>::new());
    Ok(())
}

#[test]
fn a_licence_is_accepted_if_one_of_its_alternatives_is() -> Result<()> {
    let licences = Licences::read()?;
    for accepted in ["MIT", "MIT/Apache-2.0", "GPL-3.0 OR MIT", "(MIT OR X11) AND Unicode-3.0"] {
        assert_eq!(licences.problem("a", accepted), None);
    }
    for refused in ["GPL-3.0", "MIT AND GPL-3.0", "MPL-2.0", "", "mine"] {
        assert!(licences.problem("a", refused).is_some(), "{refused}");
    }
    assert_eq!(licences.problem("foca", "MPL-2.0"), None);
    Ok(())
}
