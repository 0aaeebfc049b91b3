//! A table of nftables that Muster writes as a whole, and restores after another program has changed it.

use std::io;

use crate::host::KubernetesHost;
use crate::network::nft;
use crate::program;

/// A table of the family `inet`, as it was last written.
#[derive(Debug, Default)]
pub struct KeptTable {
    script: String,
    listed: String,
    /// The generation of nftables in which the table was last found unchanged.
    compared: Option<u32>,
}

impl KeptTable {
    /// Runs the script that replaces the table, unless the table is as this script has left it.
    pub async fn apply(
        &mut self,
        host: &KubernetesHost,
        name: &str,
        script: String,
    ) -> io::Result<()> {
        let (nft, generation) = (host.program("nft"), nft::generation());
        let arguments = ["list", "table", "inet", name];
        let list = || program::run(&nft, &arguments);
        if script == self.script
            && (generation.is_some() && generation == self.compared
                || list().await.is_ok_and(|listed| listed == self.listed))
        {
            self.compared = generation;
            return Ok(());
        }
        nft::run(host, &script).await?;
        // If another program has deleted it already, the next pass writes it again.
        *self = Self { script, listed: list().await.unwrap_or_default(), compared: None };
        Ok(())
    }
}
