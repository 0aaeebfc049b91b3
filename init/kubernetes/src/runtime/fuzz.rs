//! Fuzz target of the names of images, which operators and archives supply.

use muster_fuzz::{FuzzVerdict, refused, target};

use super::reference::ImageReference;

#[test]
fn image_name() {
    let seeds = ["busybox", "10.0.0.1:5000/team/web:1.2"];
    target("image_name").seeds(seeds.map(|seed| seed.as_bytes().to_vec())).run(|bytes| {
        let text = String::from_utf8_lossy(bytes);
        match text.parse::<ImageReference>() {
            Ok(name) => {
                assert!(name.as_str().starts_with(|c: char| c.is_ascii_alphanumeric()), "{name}");
                assert_eq!(name.as_str().parse(), Ok(name.clone()));
                FuzzVerdict::Accepted
            }
            Err(error) => refused(error),
        }
    });
}
