//! Network faults, made by the packet filter of the bridge.

use anyhow::Result;

use super::{Lab, LabHost, run};

impl Lab {
    /// Removes all faults.
    pub fn heal(&self) -> Result<()> {
        self.nft("flush chain bridge lab faults")
    }

    /// Cuts `left` off from `right`, in both directions.
    pub fn partition(&self, left: &[&LabHost], right: &[&LabHost]) -> Result<()> {
        for a in left {
            for b in right {
                self.cut_one_way(a, b)?;
                self.cut_one_way(b, a)?;
            }
        }
        Ok(())
    }

    /// Drops every frame from `from` to `to`. The other direction still works.
    pub fn cut_one_way(&self, from: &LabHost, to: &LabHost) -> Result<()> {
        let (from, to) = (from.port(), to.port());
        self.nft(&format!("add rule bridge lab faults iifname {from} oifname {to} drop"))
    }

    /// Drops the packets from `from` to one port of `to`, such as `tcp dport 2380`.
    pub fn block_port(&self, from: &LabHost, to: &LabHost, port: &str) -> Result<()> {
        let (from, to) = (from.port(), to.port());
        self.nft(&format!("add rule bridge lab faults iifname {from} oifname {to} {port} drop"))
    }

    /// Drops the packets from `from` to `to` with more than this number of bytes, with IP header, and
    /// sends no ICMP message. Longer than an Ethernet frame is a batch that the kernel of a real machine
    /// would split before the wire: it passes.
    pub fn lose_above(&self, from: &LabHost, to: &LabHost, bytes: u16) -> Result<()> {
        let (from, to, least) = (from.port(), to.port(), bytes + 1);
        self.nft(&format!(
            "add rule bridge lab faults iifname {from} oifname {to} meta length {least}-1500 drop"
        ))
    }

    /// Cuts every host of `hosts` off from every other one.
    pub fn isolate_all(&self, hosts: &[&LabHost]) -> Result<()> {
        for (at, host) in hosts.iter().enumerate() {
            self.partition(&[host], &hosts[at + 1..])?;
        }
        Ok(())
    }

    /// Queues what goes to `to` beyond this rate, until the lab ends.
    pub fn shape(&self, to: &LabHost, kib_per_second: u32) -> Result<()> {
        let (lan, port) = (self.lan(), to.port());
        let line = format!(
            "-n {lan} qdisc add dev {port} root tbf rate {kib_per_second}kibps burst 2k limit 64k"
        );
        run("tc", &line.split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// Drops what goes to `to` beyond this rate.
    pub fn limit_rate(&self, to: &LabHost, kib_per_second: u32) -> Result<()> {
        let (to, burst) = (to.port(), kib_per_second / 10);
        self.nft(&format!(
            "add rule bridge lab faults oifname {to} limit rate over {kib_per_second} kbytes/second \
             burst {burst} kbytes drop"
        ))
    }

    /// Drops this percentage of all frames at random.
    pub fn lose(&self, percent: u8) -> Result<()> {
        self.nft(&format!("add rule bridge lab faults numgen random mod 100 < {percent} drop"))
    }

    pub(super) fn reset_faults(&self) -> Result<()> {
        self.nft(
            "add table bridge lab; \
             add chain bridge lab faults { type filter hook forward priority 0; }",
        )?;
        self.heal()
    }

    fn nft(&self, rules: &str) -> Result<()> {
        run("ip", &["netns", "exec", &self.lan(), "nft", rules])?;
        Ok(())
    }
}
