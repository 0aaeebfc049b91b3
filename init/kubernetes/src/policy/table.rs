//! A table in the kernel: loading it, and noticing that another program has changed it.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::fs;
use tokio::time::{Instant, sleep};

use crate::host::{KubernetesHost, RUN_DIR, failed};
use crate::network::{BRIDGE, generation};
use crate::program;

/// The table with the policies.
pub(super) const POLICIES: TableId =
    TableId { name: ["inet", "muster-policy"], script_file: "/run/muster/network-policy.nft" };

/// The table that binds ports to addresses.
pub(super) const BINDINGS: TableId =
    TableId { name: ["bridge", "muster-ports"], script_file: "/run/muster/bridge-ports.nft" };

pub(crate) const TABLES: [TableId; 2] = [POLICIES, BINDINGS];

/// Interval at which the kernel is asked whether any table has changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Longest pause between two comparisons of the table.
const MAX_PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
pub(crate) struct TableId {
    /// Its family and name.
    pub(crate) name: [&'static str; 2],
    /// Has the script that was loaded last, for the next process. Like the table, it ends with a boot.
    pub(crate) script_file: &'static str,
}

impl TableId {
    /// Returns the script that deletes the table, if there is one.
    pub(super) fn removal(self) -> String {
        let table = self.name.join(" ");
        format!("add table {table}\ndelete table {table}\n")
    }
}

#[derive(Debug)]
pub(crate) struct PolicyTable {
    id: TableId,
    nft: PathBuf,
    /// The script that the kernel has; `None` if that is in doubt.
    loaded: Option<String>,
    /// The table as `nft` has listed it afterwards; `None` if there is none.
    listing: Option<String>,
    /// The [`generation`] at which the table was last compared with that.
    compared: Option<u32>,
    /// Another transaction came between the load and the listing, which may therefore show damage.
    is_listing_in_doubt: bool,
    /// A load has replaced a table that another program had changed. The caller resets it.
    pub(super) was_repaired: bool,
}

impl PolicyTable {
    pub(crate) fn new(host: &KubernetesHost, id: TableId) -> Self {
        Self {
            id,
            was_repaired: false,
            nft: host.program("nft"),
            loaded: None,
            listing: None,
            compared: None,
            is_listing_in_doubt: false,
        }
    }

    /// Returns the script that was loaded last in this boot.
    pub(super) async fn last_script(&self) -> Option<String> {
        fs::read_to_string(self.id.script_file).await.ok()
    }

    /// Loads a script, unless the kernel has it. After a rejection the kernel has the former table.
    pub(super) async fn load(&mut self, script: &str) -> io::Result<()> {
        if self.loaded.as_deref() == Some(script) {
            return Ok(());
        }
        let last = self.last_script().await.filter(|last| *last != self.id.removal());
        let is_unchanged =
            self.compared.is_some() && self.compared == generation() && !self.is_listing_in_doubt;
        let found = match &last {
            Some(_) if !is_unchanged => Some(self.list().await.unwrap_or_default()),
            _ => None,
        };
        let former = self.listing.take();
        self.loaded = None;
        let file = self.id.script_file;
        let next = format!("{file}.next");
        fs::create_dir_all(RUN_DIR).await.map_err(failed(format!("create {RUN_DIR}")))?;
        fs::write(&next, script).await.map_err(failed(format!("write {next}")))?;
        let expected = generation().map(|before| before.wrapping_add(1));
        program::run(&self.nft, &["-f", &next]).await?;
        fs::rename(&next, file).await.map_err(failed(format!("write {file}")))?;
        if script != self.id.removal() {
            // Pods have link-local addresses also in a cluster without IPv6. The kernel may lack that family.
            fs::write(format!("{BRIDGE}/bridge-nf-call-ip6tables"), "1").await.ok();
            self.listing = Some(self.list().await.unwrap_or_default());
            self.compared = generation();
            self.is_listing_in_doubt = self.compared != expected;
            let intact = if last.as_deref() == Some(script) { &self.listing } else { &former };
            self.was_repaired |= found.is_some_and(|found| {
                found.is_empty() || intact.as_ref().is_some_and(|intact| *intact != found)
            });
        }
        self.loaded = Some(script.to_owned());
        Ok(())
    }

    /// Deletes the table, if one was loaded in this boot.
    pub(crate) async fn remove(&mut self) -> io::Result<()> {
        if self.last_script().await.is_some() {
            self.load(&self.id.removal()).await?;
            self.loaded = None;
            let file = self.id.script_file;
            fs::remove_file(file).await.map_err(failed(format!("delete {file}")))?;
        }
        Ok(())
    }

    /// Returns once the table may differ from the loaded one.
    pub(super) async fn damaged(&mut self) {
        if self.listing.is_none() {
            return std::future::pending().await;
        }
        if self.is_listing_in_doubt {
            sleep(MAX_PAUSE / 3).await;
            self.loaded = None;
            return;
        }
        loop {
            sleep(CHECK_INTERVAL).await;
            let (current, start) = (generation(), Instant::now());
            if current.is_some() && current == self.compared {
                continue;
            }
            if self.list().await.ok() != self.listing {
                self.loaded = None;
                return;
            }
            self.compared = current;
            // kube-proxy may change its tables all the time.
            sleep(current.map_or(MAX_PAUSE, |_| MAX_PAUSE.min(4 * start.elapsed()))).await;
        }
    }

    async fn list(&self) -> io::Result<String> {
        program::run(&self.nft, &["list", "table", self.id.name[0], self.id.name[1]]).await
    }
}
