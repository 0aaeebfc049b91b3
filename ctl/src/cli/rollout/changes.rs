//! Changes between two looks at a rollout, for an output that cannot replace the last one.

use std::collections::BTreeSet;

use serde::Serialize;

use super::view::RolloutView;
use crate::output::Render;

/// The lines of the last look.
#[derive(Debug, Default)]
pub(super) struct RolloutChangeFilter {
    events: BTreeSet<String>,
    sentences: BTreeSet<String>,
}

/// The new lines of a look. JSON and YAML have the whole rollout.
#[derive(Debug, Serialize)]
pub(super) struct RolloutChanges<'a> {
    #[serde(flatten)]
    view: &'a RolloutView,
    #[serde(skip)]
    events: Vec<String>,
    #[serde(skip)]
    sentences: Vec<String>,
}

impl RolloutChangeFilter {
    /// Returns the changes since the last call, if there are any.
    pub(super) fn changes<'a>(&mut self, view: &'a RolloutView) -> Option<RolloutChanges<'a>> {
        let events = new_lines(&mut self.events, view.events());
        let sentences = view.prose().lines().map(str::to_owned).collect();
        let sentences = new_lines(&mut self.sentences, sentences);
        let has_changed = !events.is_empty() || !sentences.is_empty();
        has_changed.then_some(RolloutChanges { view, events, sentences })
    }
}

/// Returns the lines that are not in `last`, and replaces that.
fn new_lines(last: &mut BTreeSet<String>, mut lines: Vec<String>) -> Vec<String> {
    let before = std::mem::replace(last, lines.iter().map(|line| without_seconds(line)).collect());
    lines.retain(|line| !before.contains(&without_seconds(line)));
    lines
}

/// Drops the numbers of seconds from a line. "Ready for 1.5 s" differs at each look, and is no event.
fn without_seconds(line: &str) -> String {
    let Some((before, after)) = line.split_once(" s ") else { return line.to_owned() };
    let before = before.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    format!("{before}{}", without_seconds(after))
}

impl Render for RolloutChanges<'_> {
    fn text(&self) -> String {
        self.events.join("\n")
    }

    fn prose(&self) -> String {
        self.sentences.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::Rollout;
    use muster_messages::operator::rollout::{Node, Phase, Progress};

    use super::*;

    fn view(first: Progress, waits: &str, now: i64) -> RolloutView {
        let node = |name: &str, progress: Progress| Node {
            undrained: false,
            name: name.to_owned(),
            progress: progress.into(),
            since_ms: 1000,
            failure: if progress == Progress::Failed { "no\nstart" } else { "" }.to_owned(),
        };
        let nodes = vec![node("cp-1", first), node("cp-2", Progress::Waiting)];
        let rollout = Rollout { id: 7, phase: Phase::Running.into(), nodes, ..Rollout::default() };
        RolloutView::new(Some(rollout), vec![waits.to_owned()], now)
    }

    /// The bug: in a pipe, `--watch` printed the whole table each second.
    #[test]
    fn a_rollout_in_a_pipe_has_one_line_for_each_change() {
        let mut filter = RolloutChangeFilter::default();
        let mut look = |first, waits: &str, now| {
            let view = view(first, waits, now);
            filter.changes(&view).map(|changes| (changes.text(), changes.prose()))
        };
        let ready =
            |node: &str, time: &str| format!("{node} has been ready for {time} s of 10.0 s");
        let (text, prose) = look(Progress::Disrupted, &ready("cp-2", "1.5"), 2000).unwrap();
        assert_eq!((text.lines().count(), prose.lines().count()), (2, 2), "{text}\n{prose}");
        assert_eq!(look(Progress::Disrupted, &ready("cp-2", "2.5"), 3000), None);
        let other = ready("cp-3", "2.5");
        let waits = (String::new(), format!("It waits: {other}"));
        assert_eq!(look(Progress::Disrupted, &other, 4000), Some(waits));
        let (text, _) = look(Progress::Failed, &other, 5000).unwrap();
        assert_eq!(text, "1970-01-01T00:00:01.000Z cp-1 failed: no start");
    }

    #[test]
    fn a_change_has_the_json_of_the_whole_rollout() {
        let view = view(Progress::Done, "cp-2 is preparing", 2000);
        let changes = RolloutChangeFilter::default().changes(&view).unwrap();
        assert_eq!(serde_json::to_value(&changes).unwrap(), serde_json::to_value(&view).unwrap());
    }
}
