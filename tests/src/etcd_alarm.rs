//! Faults of etcd: changed data, and alarms as etcd itself raises them.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};

use crate::{LabCluster, eventually};

impl LabCluster {
    /// Flips a bit of this text in a node's database, which has no checksum of it. A running etcd has mapped the file.
    pub fn flip_a_bit_in_etcd(&self, node: &str, text: &str) -> Result<()> {
        let flipped = text.bytes().next().context("no text")? ^ 2;
        eventually("the text in the database", || {
            let script = format!("cd etcd/g*/member/snap; pwd; grep -abo '{text}' db");
            let found = self.in_state(node, &script)?;
            let (directory, places) = found.split_once('\n').context("no place")?;
            let database = File::options().write(true).open(format!("{directory}/db"))?;
            for place in places.lines().filter_map(|line| line.split(':').next()) {
                database.write_all_at(&[flipped], place.parse()?)?;
            }
            Ok(())
        })
    }

    /// Raises NOSPACE or CORRUPT for the member on a node. Uses etcd's API, because `etcdctl` has no command for it.
    pub fn raise_etcd_alarm(&self, node: &str, alarm: &str) -> Result<()> {
        let members = self.ctl(&["etcd", "members", "-o", "json"])?.json()?;
        let members = members["members"].as_array().cloned().unwrap_or_default();
        let member = members.iter().find(|m| m["name"] == node).context("no such member")?;
        let id = member["id"].as_str().context("no id")?;
        let id = u64::from_str_radix(id, 16).with_context(|| format!("the id {id}"))?;
        let body = format!(r#"{{"action":"ACTIVATE","memberID":"{id}","alarm":"{alarm}"}}"#);
        let request = format!(
            "POST /v3/maintenance/alarm HTTP/1.1\\r\\nHost: etcd\\r\\nConnection: close\\r\\n\
             Content-Length: {}\\r\\n\\r\\n{body}",
            body.len()
        );
        let address = self.node(node).host.address();
        let line = format!(
            "{{ printf '{request}'; sleep 2; }} | timeout 20 openssl s_client -quiet \
             -connect {address}:2379 \
             -CAfile \"$ETCDCTL_CACERT\" -cert \"$ETCDCTL_CERT\" -key \"$ETCDCTL_KEY\""
        );
        let output = self.etcdctl_shell(&line)?;
        ensure!(
            output.out.contains("200 OK"),
            "etcd did not take the alarm: {}{}",
            output.out,
            output.err
        );
        Ok(())
    }
}
