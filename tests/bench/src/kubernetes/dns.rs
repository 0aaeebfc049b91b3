//! Answers of a node's DNS server for the name of a service, measured with dnsperf.

use anyhow::{Context as _, Result, ensure};
use muster_tests::LabHost;
use muster_tests::ctl::output_of;

use crate::measurement::{Measurement, Samples};
use crate::{BenchRun, say};

/// Most queries of one run. dnsperf prints a line for each.
const MAX_QUERIES: &str = "1000000";

pub(super) fn run(bench: &mut BenchRun, host: &LabHost) -> Result<()> {
    say("kubernetes: DNS");
    let file = host.dir().join("queries");
    std::fs::write(&file, "kubernetes.default.svc.cluster.local A\n")?;
    let seconds = bench.amount(5, 2).to_string();
    for (load, limit) in
        [("100 queries at a time", ["-q", "100"]), ("1,000 queries a second", ["-Q", "1000"])]
    {
        let mut dnsperf = host.command("dnsperf");
        dnsperf.args(["-v", "-s", "169.254.20.10", "-t", "1", "-n", MAX_QUERIES, "-l", &seconds]);
        let printed = output_of(dnsperf.args(limit).arg("-d").arg(&file))?.success()?;
        let Answers { took, per_second, lost } = Answers::parse(&printed)?;
        let what = |quantity| (format!("DNS, {load}: {quantity}"), "musterd");
        let rate = Measurement::one(what("answers"), "/s", per_second, took.len());
        bench.report.add(rate.note(format!("{lost} queries lost")));
        bench.report.add(Measurement::spread(what("latency"), "ms", &took, 99));
    }
    Ok(())
}

/// Output of `dnsperf -v`.
struct Answers {
    took: Samples,
    per_second: f64,
    lost: f64,
}

impl Answers {
    /// Fails if an answer has an error, which may be cheaper than an address.
    fn parse(printed: &str) -> Result<Self> {
        let mut took = Samples::default();
        // `> CODE NAME TYPE SECONDS`, or `> T NAME TYPE` for a timeout.
        let answers = printed.lines().filter_map(|line| line.strip_prefix("> "));
        for answer in answers.filter(|answer| !answer.starts_with("T ")) {
            ensure!(answer.starts_with("NOERROR "), "unexpected answer: {answer}");
            took.push(answer.rsplit(' ').next().unwrap_or_default().parse::<f64>()? * 1000.0);
        }
        ensure!(!took.is_empty(), "no query was answered");
        let total = |name: &str| {
            let value =
                printed.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
            anyhow::Ok(value.with_context(|| format!("dnsperf printed no {name}"))?.parse()?)
        };
        Ok(Self { took, per_second: total("Queries per second:")?, lost: total("Queries lost:")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_without_an_error_count() {
        let printed = "> NOERROR a.b A 0.002000\n> T a.b A\n  Queries lost:  1 (50.00%)\n  Queries per second:  0.5\n";
        let Answers { took, per_second, lost } = Answers::parse(printed).unwrap();
        assert_eq!(format!("{} {} {per_second} {lost}", took.len(), took.mean()), "1 2 0.5 1");
        assert!(Answers::parse(&printed.replace("NOERROR", "SERVFAIL")).is_err());
    }
}
