use super::*;

/// A machine that has something in every section.
fn crowded(state: &str) -> Facts {
    let unit = |name: &str| UnitReport {
        name: name.to_owned(),
        condition: Condition::Failed,
        phase: "backing-off".to_owned(),
    };
    let units =
        "containerd etcd kube-apiserver kube-controller-manager kube-proxy kube-scheduler kubelet";
    Facts {
        report: Report {
            version: "0.2.0+os.202701040000.k8s.1.34.3".to_owned(),
            source: "slot a".to_owned(),
            name: "muster-e0db46b8".to_owned(),
            cluster: "prod".to_owned(),
            role: "control-plane".to_owned(),
            condition: Condition::Failed,
            state: state.to_owned(),
            code: Some("ABCD-EFGH-IJKL-MNOP".to_owned()),
        },
        addresses: [
            "10.0.0.11 (enp1s0)",
            "2001:db8:1234:5678:5054:ff:fe00:1 (enp1s0)",
            "10.0.7.11 (bond0.7)",
        ]
        .map(str::to_owned)
        .into(),
        step: Some(StepProgress {
            text: "erases /dev/sda8".to_owned(),
            done: 1 << 40,
            total: Some(4 << 40),
            elapsed: Duration::from_mins(61),
        }),
        units: Some(units.split(' ').map(unit).collect()),
        uptime: Duration::from_hours(50),
        load: "0.10  0.20  0.30".to_owned(),
        memory: Some(Share { part: 1000 << 30, whole: 1023 << 30 }),
        disk: Some(Share { part: 512 << 20, whole: 900 << 20 }),
    }
}

fn text(facts: &Facts, columns: u16, rows: u16) -> String {
    let frame = render(facts, area(columns, rows));
    let row = |row: Rect| row.positions().map(|at| frame[at].symbol()).collect::<String>() + "\n";
    frame.area.rows().map(row).collect()
}

#[test]
fn everything_fits_on_the_smallest_console_and_on_larger_ones() {
    let facts = crowded(&format!("has stopped: {}its end", "a long reason ".repeat(19)));
    for (columns, rows) in [(80, 25), (80, 30), (100, 37), (240, 67)] {
        let text = text(&facts, columns, rows);
        for part in [
            "Muster OS 0.2.0+os.202701040000.k8s.1.34.3 (slot a)",
            "up 2 d 2 h",
            "muster-e0db46b8",
            "prod",
            "control-plane",
            "(bond0.7)",
            "0.10  0.20  0.30",
            "1000.0 of 1023.0 GiB",
            "512 of 900 MiB",
            "FAILED",
            " end",
            "erases /dev/sda8   1.0 of 4.0 TiB, 1 h 1 min",
            "25%",
            "ABCD-EFGH-IJKL-MNOP",
            "takes the code.",
            "controller-manager backing-off",
            "kubelet",
        ] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
        assert_eq!(text.matches("backing-off").count(), 7, "{text}");
        assert!(text.lines().count() < rows.into(), "no row for the kernel's messages");
    }
}

#[test]
fn foreign_text_cannot_control_the_console_or_push_the_code_away() {
    let foreign = "\x1b[2J\u{9b}0m\u{202e}漢\n\x07".repeat(500);
    let mut facts = crowded(&foreign);
    (facts.report.cluster, facts.addresses) = (foreign.clone(), vec![foreign]);
    let text = text(&facts, 80, 25);
    assert!(text.chars().all(|c| matches!(c, ' '..='~' | '\n' | '─' | '█' | '░')), "{text}");
    assert!(text.contains("ABCD-EFGH-IJKL-MNOP") && text.contains("25%"), "{text}");
}

#[test]
fn a_step_that_exceeds_its_estimate_is_not_shown_as_done() {
    let mut facts = crowded("installs itself");
    facts.step.as_mut().unwrap().done = u64::MAX;
    assert!(text(&facts, 80, 25).contains(" 98%"));
}

#[test]
fn a_console_of_any_size_gets_no_more_than_it_has() {
    for (columns, rows) in [(0, 0), (1, 1), (12, 40), (40, 12), (200, 3)] {
        let text = text(&crowded("ready"), columns, rows);
        assert!(text.lines().count() <= rows.into());
    }
}

#[test]
fn the_last_frame_has_no_code_and_keeps_the_reason_for_a_reboot() {
    let last = text(&crowded("has stopped").going_down(), 80, 25);
    assert!(last.contains("shuts down") && !last.contains("ABCD"), "{last}");
    let mut facts = Facts { step: None, ..crowded("reboots: it is to be erased") };
    facts.report.condition = Condition::Working;
    assert!(text(&facts.going_down(), 80, 25).contains("reboots: it is to be erased"));
}
