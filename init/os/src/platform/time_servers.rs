//! The time servers of the clouds. timesyncd asks them only if neither the configuration nor DHCP names one.

use anyhow::Result;

use super::kind::Platform;
use crate::run::write_file;
use crate::seed::Seed;

const FILE: &str = "/run/systemd/timesyncd.conf.d/platform.conf";

/// timesyncd reads its files as another user.
const PUBLIC_MODE: u32 = 0o644;

/// Call it before timesyncd starts.
pub(super) fn write(platform: Platform, seed: &Seed) -> Result<()> {
    render(platform, seed).map_or(Ok(()), |text| write_file(FILE, text, PUBLIC_MODE))
}

fn render(platform: Platform, seed: &Seed) -> Option<String> {
    let servers = match platform {
        Platform::Aws => "169.254.169.123 fd00:ec2::123",
        Platform::Gcp => "169.254.169.254",
        Platform::Azure => "time.windows.com",
        Platform::Hetzner => "ntp1.hetzner.de ntp2.hetzner.com ntp3.hetzner.net",
        Platform::Metal | Platform::NoCloud | Platform::OpenStack | Platform::Vmware => {
            return None;
        }
    };
    // A metadata service at another address only imitates the cloud.
    seed.metadata_url.is_none().then(|| format!("[Time]\nFallbackNTP={servers}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_real_cloud_has_fallback_servers() {
        let real = Seed::default();
        assert_eq!(render(Platform::Gcp, &real).unwrap(), "[Time]\nFallbackNTP=169.254.169.254\n");
        let with_servers = Platform::ALL.into_iter().filter(|one| render(*one, &real).is_some());
        assert!(with_servers.map(Platform::as_str).eq(["aws", "gcp", "azure", "hetzner"]));
        let imitated = Seed { metadata_url: Some("http://127.0.0.1".to_owned()), ..real };
        assert!(Platform::ALL.into_iter().all(|one| render(one, &imitated).is_none()));
    }
}
