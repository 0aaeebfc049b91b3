//! Images from random moments, any subset of them restored, and any order of starts. Runs a few fixed seeds;
//! `MUSTER_SEEDS=1..100` runs others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use muster_tests::checker::run::seeds_from_env;
use muster_tests::disk_images::{DiskImage, UNNOTICED, outlast_unnoticed_span};
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, Lab, eventually, report, scenario};

use super::observed::{ObservedCluster, PREFIX, THREE};
use super::schedule::{ForkChoice, LifeEvent, MACHINES, RestoreSchedule};

/// All machines from different moments; one voter from before new roles and a rotation; a fork, which few seeds have.
const DEFAULT_SEEDS: [u64; 3] = [21, 39, 11_133];

/// Pause of the client of etcd between two writes.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Time after which that client turns to the next node.
const WRITE_TIMEOUT: Duration = Duration::from_millis(700);

#[test]
fn the_usual_seeds_have_every_kind_of_change() {
    let schedules = DEFAULT_SEEDS.map(RestoreSchedule::of);
    let events = || schedules.iter().flat_map(|schedule| &schedule.events).map(|(event, _)| event);
    assert!(events().any(|event| matches!(event, LifeEvent::Promote(_))));
    assert!(events().any(|event| matches!(event, LifeEvent::Demote(_))));
    assert!(events().any(|event| *event == LifeEvent::Rotate));
    assert!(schedules.iter().any(|schedule| schedule.writes_during_starts));
}

#[test]
fn no_write_that_a_remaining_disk_has_is_lost() {
    let mut failed = seeds_from_env("MUSTER_SEEDS", &DEFAULT_SEEDS).expect("seeds");
    // A panic in one seed must not keep the others from running.
    failed.retain(|seed| catch_unwind(|| run_seed(*seed)).is_err());
    assert!(
        failed.is_empty(),
        "the seeds {failed:?} failed, see above. Again: \
         MUSTER_SEEDS=SEED deploy/cargo.sh test --test disk rollback::seeded::"
    );
}

fn run_seed(seed: u64) {
    let schedule = RestoreSchedule::of(seed);
    report(format_args!("seed {seed}: {schedule:?}"));
    scenario(&format!("restore-seed-{seed}"), |lab| {
        let mut run = RestoreRun::start(lab)?;
        let mut events = schedule.events.iter().copied().peekable();
        while let Some((event, pause)) = events.next() {
            let overlaps = schedule.overlaps && !matches!(event, LifeEvent::Image(_));
            run.while_writing(|run| match events.peek().copied() {
                Some((LifeEvent::Image(node), next_pause)) if overlaps => {
                    events.next();
                    run.interleave(event, pause, node).map(|()| sleep(next_pause))
                }
                _ => run.carry_out(event).map(|()| sleep(pause)),
            })?;
        }
        let disks = run.restore(&schedule)?;
        let outcome = run.settle(&disks, schedule.choice)?;
        report(format_args!("seed {seed}: {outcome}"));
        Ok(())
    });
}

/// An acknowledged key of etcd, or the description of a token.
struct AcknowledgedWrite {
    name: String,
    through: &'static str,
    at: Instant,
}

/// The control-plane nodes' disks after the restore.
struct RemainingDisks {
    restored_at: Instant,
    /// The moment of each disk's content.
    moments: BTreeMap<String, Instant>,
    /// A majority of the voters was not restored, and has every write.
    has_sound_majority: bool,
}

impl RemainingDisks {
    fn newest(&self) -> Result<&str> {
        let newest = self.moments.iter().max_by_key(|(_, moment)| **moment);
        newest.map(|(name, _)| name.as_str()).context("no disk has data")
    }

    /// Returns whether a write must have survived. `kept` is the operator's choice in a fork.
    fn must_keep(&self, write: &AcknowledgedWrite, kept: Option<&str>) -> bool {
        let is_on_kept_side = |node: &str| kept.is_none_or(|kept| kept == node);
        if write.at > self.restored_at {
            return is_on_kept_side(write.through);
        }
        let mut disks = self.moments.iter().filter(|(node, _)| is_on_kept_side(node));
        (self.has_sound_majority && kept.is_none())
            || disks.any(|(_, moment)| write.at + UNNOTICED < *moment)
    }
}

struct RestoreRun {
    observed: ObservedCluster,
    voters: BTreeSet<&'static str>,
    /// Each with whether its machine certainly was a voter at that moment.
    images: Vec<(DiskImage, bool)>,
    writes: Vec<AcknowledgedWrite>,
    /// The CAs that `musterctl` trusted first. From these it follows to those of any later moment.
    first_pinned: Vec<u8>,
}

impl RestoreRun {
    fn start(lab: &Lab) -> Result<Self> {
        let observed = ObservedCluster::start(lab, &ClusterPlan::of(3).workers(1))?;
        let first_pinned = fs::read(observed.cluster.context().join("authorities.pem"))?;
        let (images, writes) = (Vec::new(), Vec::new());
        let mut run = Self { observed, voters: THREE.into(), images, writes, first_pinned };
        // So that even the first image has writes that must stay.
        run.while_writing(|_| {
            outlast_unnoticed_span();
            Ok(())
        })?;
        Ok(run)
    }

    /// Writes to etcd through each machine in turn during `work`.
    fn while_writing(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let operator = self.observed.cluster.operator.clone();
        let (accesses, is_over) = (self.observed.accesses.clone(), AtomicBool::new(false));
        let batch = format!("{:x}", rand::random::<u32>());
        let write = async || {
            let of = |node| accesses.iter().map(move |access| (node, access.etcd(node)));
            let clients: Vec<_> = MACHINES.into_iter().flat_map(of).collect();
            let mut writes = Vec::new();
            for (number, (through, etcd)) in clients.iter().cycle().enumerate() {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("{batch}-{number}");
                let key = format!("{PREFIX}{name}");
                let put = tokio::time::timeout(WRITE_TIMEOUT, etcd.put(key.as_bytes(), b""));
                if let Ok(Ok(_)) = put.await {
                    writes.push(AcknowledgedWrite { name, through, at: Instant::now() });
                }
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            Ok(writes)
        };
        let writes = std::thread::scope(|scope| {
            let writer = scope.spawn(|| inside(&operator, write));
            let result = work(self);
            is_over.store(true, Ordering::Relaxed);
            result.and(writer.join().map_err(|_| anyhow!("the writer panicked"))?)
        })?;
        self.writes.extend(writes);
        Ok(())
    }

    fn carry_out(&mut self, event: LifeEvent) -> Result<()> {
        if let LifeEvent::Image(node) = event {
            self.images.push((self.observed.cluster.take_image(node)?, self.voters.contains(node)));
            return Ok(());
        }
        self.command(event)?;
        self.record(event)
    }

    /// Takes an image at some time after the start of a change.
    fn interleave(&mut self, change: LifeEvent, delay: Duration, node: &str) -> Result<()> {
        // A rotation restarts each node three times.
        let delay = if change == LifeEvent::Rotate { delay * 6 } else { delay / 2 };
        let image = std::thread::scope(|scope| {
            let command = scope.spawn(|| self.command(change));
            sleep(delay);
            let image = self.observed.cluster.take_image(node);
            command.join().map_err(|_| anyhow!("a command panicked"))?.and(image)
        })?;
        let was_voter = self.voters.contains(node);
        self.record(change)?;
        self.images.push((image, was_voter && self.voters.contains(node)));
        Ok(())
    }

    /// Runs the operator's command for a change, and waits for its end.
    fn command(&self, change: LifeEvent) -> Result<()> {
        let cluster = &self.observed.cluster;
        let line = match change {
            LifeEvent::Image(_) => bail!("an image is no change"),
            LifeEvent::Token => return self.observed.create_token("cp-1", "token"),
            LifeEvent::Rotate => return self.observed.rotate(),
            LifeEvent::Promote(node) => format!("node promote {node}"),
            LifeEvent::Demote(node) => format!("node demote {node}"),
        };
        eventually(&line, || cluster.run(&line)?.success())?;
        cluster.until_healthy()
    }

    fn record(&mut self, change: LifeEvent) -> Result<()> {
        match change {
            LifeEvent::Image(_) => {}
            LifeEvent::Token => {
                let name = "token".to_owned();
                self.writes.push(AcknowledgedWrite { name, through: "cp-1", at: Instant::now() });
            }
            LifeEvent::Promote(node) => self.voters.extend([node]),
            LifeEvent::Demote(node) => self.voters.retain(|voter| *voter != node),
            LifeEvent::Rotate => self.observed.follow_rotation()?,
        }
        Ok(())
    }

    /// Puts the images back, and starts the machines.
    fn restore(&mut self, schedule: &RestoreSchedule) -> Result<RemainingDisks> {
        let (cluster, restored_at) = (&mut self.observed.cluster, Instant::now());
        schedule.starts.iter().try_for_each(|(name, _)| cluster.power_off(name))?;
        let mut moments: BTreeMap<_, _> =
            self.voters.iter().map(|name| ((*name).to_owned(), restored_at)).collect();
        for (image, was_voter) in &self.images {
            cluster.restore_image(image)?;
            moments.remove(&image.node);
            if *was_voter {
                moments.insert(image.node.clone(), image.taken);
            }
        }
        let sound = moments.values().filter(|moment| **moment == restored_at).count();
        let has_sound_majority = 2 * sound > self.voters.len();

        let start = |run: &mut Self| {
            let mut starts = schedule.starts.iter();
            starts.try_for_each(|(name, pause)| {
                run.observed.cluster.start(name).map(|()| sleep(*pause))
            })
        };
        if schedule.writes_during_starts {
            self.while_writing(start)?;
        } else {
            start(self)?;
        }
        Ok(RemainingDisks { restored_at, moments, has_sound_majority })
    }

    /// Waits until the cluster is healthy and has every write that it must keep. Its only command is the choice in a fork.
    fn settle(&mut self, disks: &RemainingDisks, choice: ForkChoice) -> Result<String> {
        let first_served = self.writes.iter().find(|write| write.at > disks.restored_at);
        let chosen = match (choice, first_served) {
            (ForkChoice::FirstToServe, Some(write)) => write.through,
            _ => disks.newest()?,
        };
        let (since, mut kept) = (Instant::now(), None);
        let (writes, first_pinned) = (&self.writes, &self.first_pinned);
        let required = self.observed.until("a healthy cluster with every write", |observed| {
            fs::write(observed.cluster.context().join("authorities.pem"), first_pinned)?;
            let failed = observed.failed_history(chosen)?;
            if let Some(check) = failed {
                if kept.is_none() && check.detail.contains("recover --keep") {
                    let keep = ["recover", "--keep", chosen, "--yes"];
                    observed.cluster.ctl_at(chosen, &keep)?.success()?;
                    kept = Some(chosen);
                    report(format_args!("kept {chosen}, because: {}", check.detail));
                }
                bail!("{check:?}");
            }
            let data = observed.agreed_data()?;
            let required = writes.iter().filter(|write| disks.must_keep(write, kept));
            let names: Vec<_> = required.map(|write| &write.name).collect();
            let is_lost = |name: &String| !data.keys.contains(name) && !data.tokens.contains(name);
            let lost: Vec<_> = names.iter().filter(|name| is_lost(name)).collect();
            ensure!(lost.is_empty(), "{} of {} writes are lost: {lost:?}", lost.len(), names.len());
            Ok(names.len())
        })?;
        ensure!(required > 0, "no write had to stay, so the run proves nothing");
        let members = self.observed.cluster.members()?;
        ensure!(members["members"][MACHINES.len() - 1].is_object(), "a node has left: {members}");
        Ok(format!(
            "{required} of {} writes had to stay; healthy after {:.1?}; kept side: {kept:?}",
            writes.len(),
            since.elapsed()
        ))
    }
}
