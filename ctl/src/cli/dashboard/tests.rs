use std::time::Duration;

use muster_messages::hello::NodeRole;
use muster_messages::operator::chart_status::State as ChartState;
use muster_messages::operator::rollout::{Node, Phase, Progress};
use muster_messages::operator::{
    AuditEntry, BootStatus, ChartStatus, Check, Disk, Disruption, Interface, ListRolloutsReply,
    LogsReply, MachineUsage, Member, MembersReply, NodeConfigStatus, NodeResources,
    NodeStatusReply, ObjectStatus, Process, Rollout, StatusReply, Unit, disruption, member, unit,
};
use muster_types::text::is_safe;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::{Buffer, Cell};
use ratatui::crossterm::event::KeyCode;
use ratatui::style::Color;
use tokio::time::Instant;

use super::log::LogUpdate;
use super::machine::MachineSample;
use super::model::{Focus, Model, Update};
use super::navigation::Extent;
use super::nodes::Quorum;
use super::polled::Intervals;
use super::{keys, view};

const INTERVAL: Duration = Duration::from_secs(2);
const NOW_MS: i64 = 1_800_000_000_000;

fn names(workers: usize) -> Vec<String> {
    let control_plane = (1..=3).map(|number| format!("cp-{number}"));
    control_plane.chain((1..=workers).map(|number| format!("worker-{number}"))).collect()
}

fn members(workers: usize) -> MembersReply {
    let member = |name: String| {
        let votes = name.starts_with("cp");
        Member {
            name,
            role: if votes { NodeRole::ControlPlane } else { NodeRole::Worker }.into(),
            address: "10.0.0.1:50000".to_owned(),
            state: member::State::Alive.into(),
            raft_voter: votes,
            etcd: if votes { member::EtcdMemberPhase::Voter.into() } else { 0 },
            version: "0.1.0".to_owned(),
            config_version: 7,
            ..Member::default()
        }
    };
    let (leader, cluster_name) = ("cp-1".to_owned(), "demo".to_owned());
    let members = names(workers).into_iter().map(member).collect();
    MembersReply { members, leader, cluster_name, ..MembersReply::default() }
}

fn etcd() -> Unit {
    Unit { name: "etcd".to_owned(), phase: unit::Phase::Running.into(), ..Unit::default() }
}

/// Returns the status of healthy nodes, whose CPUs were busy for a quarter of their `ticks`.
fn status(workers: usize, ticks: u64) -> StatusReply {
    let usage = MachineUsage {
        load_permille: 1500,
        busy_ticks: ticks / 4,
        total_ticks: ticks,
        memory_available: 60,
    };
    let node = |name| NodeStatusReply {
        name,
        ready: true,
        units: vec![etcd()],
        boot: Some(BootStatus { release: "0.2.0".to_owned(), ..BootStatus::default() }),
        resources: Some(NodeResources { memory: 100, disk: 10, disk_free: 9, usage: Some(usage) }),
        ..NodeStatusReply::default()
    };
    StatusReply { nodes: names(workers).into_iter().map(node).collect(), ..StatusReply::default() }
}

fn model(workers: usize) -> Model {
    let mut model = Model::new("context".to_owned(), INTERVAL, Instant::now());
    model.apply(Update::Members(Ok((members(workers), "10.0.0.1".to_owned()))));
    model.apply(Update::Status(Ok(status(workers, 400))));
    model.apply(Update::Rollouts(Ok(ListRolloutsReply::default())));
    model
}

/// Returns a model whose upgrade has failed on the last node, with this text wherever a node can put one.
fn failed_upgrade(workers: usize, text: &str) -> Model {
    let (mut model, mut status) = (model(workers), status(workers, 800));
    let last = status.nodes.last_mut().unwrap();
    *last = NodeStatusReply {
        name: last.name.clone(),
        unreachable: text.to_owned(),
        ..NodeStatusReply::default()
    };
    let (id, next) = ("members-reachable".to_owned(), "musterctl status".to_owned());
    status.conditions.push(Check { id, detail: text.to_owned(), next, ..Check::default() });
    let node = |name| Node {
        name,
        progress: Progress::Done.into(),
        since_ms: NOW_MS - 9000,
        ..Node::default()
    };
    let mut nodes: Vec<_> = names(workers).into_iter().map(node).collect();
    let last = nodes.last_mut().unwrap();
    (last.progress, last.failure) = (Progress::Failed.into(), text.to_owned());
    let upgrade = disruption::Upgrade { version: "0.2.0".to_owned(), ..Default::default() };
    let disruption = Some(Disruption { kind: Some(disruption::Kind::Upgrade(upgrade)) });
    let (phase, reason) = (Phase::Paused.into(), "a node has failed".to_owned());
    let rollouts = vec![Rollout { id: 41, disruption, phase, reason, nodes, ..Rollout::default() }];
    let (action, subject) = ("node-down".to_owned(), text.to_owned());
    model.apply(Update::Status(Ok(status)));
    model.apply(Update::Rollouts(Ok(ListRolloutsReply {
        rollouts,
        now_ms: NOW_MS,
        ..Default::default()
    })));
    model.apply(Update::Events(vec![AuditEntry {
        time_ms: NOW_MS,
        action,
        subject,
        ..Default::default()
    }]));
    model
}

/// Gives the leader deployed charts, and after them one that was rolled back.
fn add_charts(model: &mut Model, deployed: usize, detail: &str) {
    let chart = |name: String, state: ChartState| ChartStatus {
        name,
        namespace: "shop".to_owned(),
        version: "1.2.3".to_owned(),
        revision: 4,
        state: state.into(),
        ..ChartStatus::default()
    };
    let mut charts: Vec<_> =
        (0..deployed).map(|number| chart(format!("app-{number}"), ChartState::Deployed)).collect();
    let failed = chart("web".to_owned(), ChartState::RolledBack);
    charts.push(ChartStatus { detail: detail.to_owned(), ..failed });
    let mut status = model.status.value.clone().unwrap();
    status.nodes[0].config = Some(NodeConfigStatus { charts, ..NodeConfigStatus::default() });
    model.apply(Update::Status(Ok(status)));
}

fn add_object(model: &mut Model, message: &str) {
    let [condition, reason, message] = ["Stalled", "Failed", message].map(str::to_owned);
    model.apply(Update::Object(Ok(Some(ObjectStatus { condition, reason, message }))));
}

fn render(model: &Model, (width, height): (u16, u16), has_color: bool) -> (Buffer, Extent) {
    let (mut terminal, mut extent) =
        (Terminal::new(TestBackend::new(width, height)).unwrap(), Extent::default());
    terminal.draw(|frame| extent = view::draw(model, has_color, frame)).unwrap();
    (terminal.backend().buffer().clone(), extent)
}

/// Returns the screen of 80 by 24, with one space between words.
fn screen(model: &Model) -> String {
    let (buffer, _) = render(model, (80, 24), true);
    let line = |cells: &[Cell]| {
        let line: String = cells.iter().map(Cell::symbol).collect();
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    buffer.content.chunks(80).map(line).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_shown(model: &Model, texts: &[&str]) {
    let screen = screen(model);
    for text in texts {
        assert!(screen.contains(text), "{text:?} is missing:\n{screen}");
    }
}

fn key(typed: char) -> KeyCode {
    match typed {
        '\n' => KeyCode::Enter,
        '\x1b' => KeyCode::Esc,
        '\x08' => KeyCode::Backspace,
        other => KeyCode::Char(other),
    }
}

/// Types keys. Returns true if one ends the dashboard.
fn press(model: &mut Model, typed: &str) -> bool {
    typed.chars().any(|typed| {
        let (_, extent) = render(model, (80, 24), true);
        keys::on_key(model, key(typed).into(), extent).is_break()
    })
}

fn log(model: &mut Model, text: &str) {
    if let Some(source) = model.focus().log {
        let reply = LogsReply { text: text.into(), skipped_lines: 0 };
        model.apply(Update::Log(source, LogUpdate::Text(reply)));
    }
}

#[test]
fn a_failed_upgrade_of_a_large_cluster_is_explained_on_80_by_24() {
    assert_shown(
        &failed_upgrade(197, "it does not start"),
        &[
            "demo 199/200 nodes ready leader cp-1 via 10.0.0.1",
            "Raft 3/3 up, 1 may fail etcd 3/3 up, 1 may fail",
            "worker-197 worker silent failed 0.2.0 7 - - -\ncp-1 control-plane ready done 0.2.0 7 25% 40% 1.50",
            "199/200 done",
            "Rollout 41 (upgrade to 0.2.0) is paused: a node has failed.",
            "worker-197 failed for 9s: it does not start",
            "try: musterctl logs musterd -n worker-197",
            "FAILED members-reachable: it does not start try: musterctl status",
            "08:00:00 node-down it does not start",
        ],
    );
}

#[test]
fn charts_and_the_object_take_lines_only_where_there_are_any() {
    let mut model = model(1);
    let without = screen(&model);
    assert!(!without.contains("Charts") && !without.contains("GitOps"), "{without}");
    add_object(&mut model, "no such sysctl");
    assert_shown(&model, &["GitOps", "MusterConfig Stalled (Failed): no such sysctl"]);
    model.apply(Update::Object(Err("no answer".to_owned())));
    assert_shown(&model, &["STALE MusterConfig"]);
    model.apply(Update::Object(Ok(None)));
    assert_eq!(screen(&model), without);
    add_charts(&mut model, 1, "");
    assert_shown(
        &model,
        &["Charts 1/2 deployed", "web rolled-back 1.2.3 4 shop\napp-0 deployed 1.2.3 4 shop"],
    );
}

#[test]
fn a_failed_chart_of_many_is_on_a_full_first_page_and_its_own_page_has_the_reason() {
    let mut model = failed_upgrade(197, "it does not start");
    add_charts(&mut model, 40, &format!("{}no such image", "a long reason ".repeat(12)));
    assert_shown(
        &model,
        &[
            "worker-197 worker silent",
            "FAILED members-reachable",
            "web rolled-back",
            "<5> shows more",
        ],
    );
    add_object(&mut model, "why");
    assert_shown(&model, &["MusterConfig Stalled", "40/41 deployed"]);
    press(&mut model, "5");
    assert_shown(&model, &["MusterConfig Stalled", "web rolled-back 1.2.3 4 shop", "image\napp-0"]);
    press(&mut model, "q:charts\n/app-39\n");
    assert_shown(&model, &["NAMESPACE\napp-39 deployed 1.2.3 4 shop\n\n"]);
}

#[test]
fn data_is_kept_and_marked_when_its_call_fails_or_hangs() {
    let mut model = model(1);
    assert!(!screen(&model).contains("STALE"));
    model.now += Duration::from_secs(3);
    model.apply(Update::Status(Err("no answer".to_owned())));
    assert_shown(&model, &["STALE 3s Nodes", "STALE 3s Conditions", "worker-1 worker ready"]);
    model.now += Duration::from_secs(7);
    assert_shown(&model, &["STALE for 10s: waiting for an answer", "STALE 10s Events"]);
    model.apply(Update::Members(Ok((MembersReply { stale: true, ..members(1) }, String::new()))));
    assert_shown(&model, &["Raft 3/3 up, NO QUORUM", "No leader for"]);
}

#[test]
fn each_quorum_counts_its_own_voters() {
    let (mut members, mut status) = (members(1), status(1, 0));
    let tolerances = |members: &MembersReply, status: &StatusReply| {
        [Quorum::of_raft(members, Some(status)), Quorum::of_etcd(members, status)]
            .map(Quorum::tolerance)
    };
    assert_eq!(tolerances(&members, &status), [Some(1), Some(1)]);
    status.nodes[1].units[0].phase = unit::Phase::Stopped.into();
    assert_eq!(tolerances(&members, &status), [Some(1), Some(0)]);
    members.members[2].state = member::State::Down.into();
    assert_eq!(tolerances(&members, &status), [Some(0), None]);
}

#[test]
fn the_cursor_stays_on_its_node_and_opens_it() {
    let mut model = model(30);
    press(&mut model, "/WORKER-2\nj\x1bN\n");
    assert_eq!(model.focus(), Focus { node: Some("worker-20".to_owned()), log: None });
    press(&mut model, "l");
    assert_shown(&model, &["Log of musterd on worker-20"]);
    assert!(!press(&mut model, "qq"));
    assert_eq!(model.focus(), Focus::default());
    press(&mut model, ":pods\n");
    assert_shown(&model, &["unknown; try nodes"]);
    assert!(press(&mut model, "4:q\n"));
}

#[test]
fn a_log_is_followed_searched_and_stays_in_place_while_it_is_read() {
    let mut model = model(0);
    press(&mut model, "l");
    for number in 0..100 {
        log(&mut model, &format!("line {number}.\n"));
    }
    log(&mut model, "one in two ");
    log(&mut model, "pieces\n");
    assert_shown(&model, &["following", "line 99.\none in two pieces"]);
    press(&mut model, "kk");
    let before = screen(&model);
    log(&mut model, "line 100.\n");
    assert_eq!(screen(&model), before);
    press(&mut model, "g");
    assert_shown(&model, &["paused", "\nline 0.\n"]);
    press(&mut model, "G/LINE 10\n");
    assert_shown(&model, &["2 of 102 lines", "line 10.\nline 100."]);
    press(&mut model, "\x1b/!line\n");
    assert_shown(&model, &["1 of 102 lines", "one in two pieces"]);
}

#[test]
fn a_flood_of_a_log_is_bounded() {
    let mut model = model(0);
    press(&mut model, "l");
    log(&mut model, &format!("{}{}\n", "x\n".repeat(20_000), "y".repeat(100_000)));
    let lines = &model.log.as_ref().unwrap().lines;
    assert_eq!((lines.len(), lines.back().unwrap().len()), (10_000, 4096));
}

fn sample(bytes: u64, text: &str) -> MachineSample {
    let disk = |name: &str, parent: &str| Disk {
        name: name.to_owned(),
        parent: parent.to_owned(),
        bytes_written: bytes,
        ..Disk::default()
    };
    let link = |address: &str| Interface {
        addresses: vec![address.to_owned()],
        bytes_sent: bytes * 2,
        ..Interface::default()
    };
    MachineSample {
        units: vec![Unit { last_exit: text.to_owned(), ..etcd() }],
        processes: vec![Process { command: text.to_owned(), ..Process::default() }],
        disks: vec![disk("sda", ""), disk("sda1", "sda"), disk("dm-0", "")],
        interfaces: vec![link("10.0.0.10/24"), link("10.0.0.1/24")],
        ..MachineSample::default()
    }
}

#[test]
fn rates_count_each_byte_once_and_a_reboot_is_a_gap() {
    let mut model = model(0);
    press(&mut model, "\n");
    for (bytes, shown) in [
        (1000, ["Disk -", "Net -"]),
        (1200, ["Disk r 0 B/s w 100 B/s", "Net rx 0 B/s tx 200 B/s"]),
        (5, ["Disk -", "Net -"]),
    ] {
        model.now += INTERVAL;
        model.apply(Update::Machine("cp-1".to_owned(), Ok(Box::new(sample(bytes, "")))));
        assert_shown(&model, &shown);
    }
}

#[test]
fn a_larger_cluster_is_asked_less_often() {
    assert_eq!(
        Intervals::new(INTERVAL, 10),
        Intervals { node: INTERVAL, lists: INTERVAL, status: INTERVAL }
    );
    assert_eq!(Intervals::new(INTERVAL, 200).status, Duration::from_secs(15));
}

#[test]
fn no_key_size_or_text_breaks_the_screen_or_reaches_the_terminal() {
    let text = "a\x1b[2J\u{9b}1m\r\u{202e}\t 界界界界界界界界 e\u{301}\u{200b} İ".repeat(9);
    let keys: Vec<_> = "jkgGlpsw12345?/:NCMq!é\n\n\n\x1b\x1b\x08"
        .chars()
        .map(key)
        .chain([KeyCode::PageDown])
        .collect();
    let (mut model, mut random) = (failed_upgrade(12, &text), StdRng::seed_from_u64(69));
    add_charts(&mut model, 5, &text);
    add_object(&mut model, &text);
    for _ in 0..1500 {
        let most = if random.random() { 12 } else { 150 };
        let size = (random.random_range(0..most), random.random_range(0..most / 4));
        let (buffer, extent) = render(&model, size, false);
        assert!(buffer.content.iter().all(|cell| cell.symbol().chars().all(is_safe)));
        assert!(
            buffer.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset))
        );
        _ = keys::on_key(&mut model, keys[random.random_range(0..keys.len())].into(), extent);
        log(&mut model, &format!("{text}\n"));
        let node = model.focus().node.unwrap_or_default();
        model.apply(Update::Machine(node, Ok(Box::new(sample(random.random::<u64>() / 2, &text)))));
    }
}
