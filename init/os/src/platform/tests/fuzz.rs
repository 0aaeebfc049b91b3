//! Fuzz targets for what a platform sends.

use muster_config::MAX_BYTES;
use muster_fuzz::FuzzVerdict::Accepted;
use muster_fuzz::{refused, target};

use super::fixtures::{
    GOAL_STATE, HETZNER, NODE_FILE, NOVA_NETWORK, PROXMOX_V1, PROXMOX_V2, base64, gzip, links,
};
use crate::network::render;
use crate::platform::kind::Platform;
use crate::platform::{azure, hetzner, nocloud, openstack, user_data};

#[test]
fn platform_user_data() {
    let seeds = [NODE_FILE.into(), gzip(NODE_FILE), base64(gzip(NODE_FILE))];
    target("platform_user_data").seeds(seeds).memory(4 << 20, 8).run(|bytes| {
        user_data::decode(Platform::Aws, Some(bytes.to_vec())).map_or_else(refused, |text| {
            assert!(text.len() <= MAX_BYTES);
            assert_eq!(user_data::decode(Platform::Aws, Some(base64(&text))).unwrap(), text);
            Accepted
        })
    });
}

/// No text of a document may add a line to a file of systemd, or a label to kubelet's flag.
#[test]
fn platform_metadata() {
    let seeds = [PROXMOX_V1, PROXMOX_V2, HETZNER, NOVA_NETWORK].map(Vec::from);
    target("platform_metadata").seeds(seeds).memory(16 << 20, 4096).run(|bytes| {
        let (read, links) = (|_: &str| Ok(Some(bytes.to_vec())), links());
        let all =
            [nocloud::facts, hetzner::facts, openstack::facts].map(|facts| facts(&read, &links));
        for facts in all.iter().flatten() {
            let files = render(&facts.network, &links);
            assert_eq!(files.problems, [""; 0]);
            let addresses =
                facts.network.interfaces.iter().flatten().flat_map(|one| &one.addressing.addresses);
            let mut texts = addresses
                .chain(facts.network.search_domains.iter().flatten())
                .chain(facts.labels.values());
            assert!(texts.all(|text| {
                text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.:/".contains(&b))
            }));
        }
        all[0].as_ref().map_or_else(refused, |_| Accepted)
    });
}

#[test]
fn azure_goal_state() {
    target("azure_goal_state").seed(GOAL_STATE).run(|bytes| {
        azure::ready_report(bytes).map_or_else(refused, |report| {
            assert_eq!(report.matches('<').count(), 19, "{report}");
            Accepted
        })
    });
}
