//! CPUs of this machine: model, usage and load.

use muster_messages::operator::Cpu;
use muster_messages::operator::cpu::Usage;
use procfs::{CpuTime, Current as _, CurrentSI as _, KernelStats, LoadAverage, ProcResult, Uptime};

use crate::permille;

/// Returns the CPU times for a later [`describe`]: of all CPUs together, then of each.
pub(crate) fn times() -> ProcResult<Vec<CpuTime>> {
    let KernelStats { total, cpu_time, .. } = KernelStats::current()?;
    Ok([total].into_iter().chain(cpu_time).collect())
}

/// Describes the CPUs. Their usage is that since `before`.
pub(crate) fn describe(before: &[CpuTime]) -> ProcResult<Cpu> {
    let usage = times()?.iter().zip(before).map(|(now, before)| usage(before, now)).collect();
    let LoadAverage { one, five, fifteen, .. } = LoadAverage::current()?;
    Ok(Cpu {
        model: model(&std::fs::read_to_string("/proc/cpuinfo")?),
        usage,
        load_permille: [one, five, fifteen].map(load).into(),
        uptime_ms: u64::try_from(Uptime::current()?.uptime_duration().as_millis())
            .unwrap_or(u64::MAX),
    })
}

/// Returns the model in /proc/cpuinfo. Its field differs between architectures; some have none.
pub(crate) fn model(cpuinfo: &str) -> String {
    let mut fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
    let model =
        fields.find(|(name, _)| ["model name", "Model", "cpu model"].contains(&name.trim()));
    model.map_or_else(String::new, |(_, model)| model.trim().to_owned())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a load is a small positive number"
)]
pub(crate) fn load(average: f32) -> u32 {
    (average * 1000.0) as u32
}

/// Sums of a CPU's time, in clock ticks.
pub(crate) fn parts(time: &CpuTime) -> [u64; 5] {
    let system = time.system + time.irq.unwrap_or(0) + time.softirq.unwrap_or(0);
    let (io_wait, stolen) = (time.iowait.unwrap_or(0), time.steal.unwrap_or(0));
    [time.user + time.nice, system, io_wait, stolen, time.idle]
}

fn usage(before: &CpuTime, now: &CpuTime) -> Usage {
    let (before, now) = (parts(before), parts(now));
    let mut spent = now;
    for (spent, before) in spent.iter_mut().zip(before) {
        *spent = spent.saturating_sub(before);
    }
    let total = spent.iter().sum();
    let [user, system, io_wait, stolen, _idle] = spent.map(|part| permille(part, total));
    Usage { user, system, io_wait, stolen }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_found_on_every_architecture() {
        assert_eq!(model("processor\t: 0\nmodel name\t: Xeon: 2\n"), "Xeon: 2");
        assert_eq!(model("processor : 0\n\nModel : Board 4\n"), "Board 4");
        assert_eq!(model(""), "");
    }
}
