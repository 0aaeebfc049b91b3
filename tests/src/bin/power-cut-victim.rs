//! The program whose power is cut: `victim DIR ENGINE SEED FROM TO` opens the store in DIR,
//! performs operations FROM to TO of the script and prints each step. It runs under strace.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use muster_tests::store::script::{OPS_PER_PROCESS, StoreContents, script};
use muster_tests::store::{StoreNode, engines};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let mut next = || arguments.next().context("usage: victim DIR ENGINE SEED FROM TO");
    let dir = PathBuf::from(next()?);
    let engine = engines::by_name(&next()?)?;
    let seed = next()?.parse()?;
    let (from, to): (usize, usize) = (next()?.parse()?, next()?.parse()?);

    let mut contents = StoreContents::default();
    let ops = script(seed, to);
    for op in &ops[..from] {
        contents.perform(op);
    }
    let mut node = StoreNode::open(&dir, engine)?;
    if let Some((committed, _)) = contents.committed {
        node.apply_up_to(committed).await?;
    }
    say(&format!("has {from}"))?;
    for (number, op) in ops.iter().enumerate().skip(from) {
        say(&format!("doing {number}"))?;
        node.perform(op, &contents).await?;
        contents.perform(op);
        say(&format!("did {number}"))?;
    }
    if (from / OPS_PER_PROCESS).is_multiple_of(2) {
        drop(node);
    }
    wait_for_idle_threads()?;
    std::process::exit(0); // without closing the node otherwise
}

/// Waits until all other threads seem to sleep. A recording must be repeated if the exit interrupts a call.
fn wait_for_idle_threads() -> Result<()> {
    let own = std::process::id().to_string();
    let mut before = None;
    loop {
        let mut now = Vec::new();
        for thread in fs::read_dir("/proc/self/task")?.flatten().filter(|t| t.file_name() != *own) {
            // The thread may have ended.
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            let field =
                |name| status.lines().find(|line| line.starts_with(name)).map(str::to_owned);
            now.push((status.contains("(sleeping)"), field("voluntary_ctxt_switches")));
        }
        // With equal counts, no thread has run and woken another one in between.
        if now.iter().all(|(sleeps, _)| *sleeps) && before.as_ref() == Some(&now) {
            return Ok(());
        }
        before = Some(now);
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// One line is one write, so that it has its place among the file operations.
fn say(line: &str) -> Result<()> {
    Ok(std::io::stdout().write_all(format!("{line}\n").as_bytes())?)
}
