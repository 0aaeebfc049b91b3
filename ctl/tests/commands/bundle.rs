//! `debug bundle`: a part that is missing is named, does not stop it, and fails the command.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{MockNode, TestUser, mode};

fn tar(user: &TestUser, arguments: &[&str]) -> String {
    let output = Command::new("tar").args(arguments).current_dir(user.path("")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_bundle_has_what_answers_and_names_what_does_not() {
    let user = TestUser::new();
    let cluster = user.init();
    let node = MockNode::start(&cluster);
    let bundle = ["debug", "bundle", "case.tar.gz", "-o", "json"];
    let incomplete = user.run_at(&[node.address], &bundle);
    assert_eq!(incomplete.code, 1, "{incomplete:?}");
    let written: serde_json::Value = serde_json::from_str(&incomplete.out).unwrap();
    assert_eq!(written["nodes"], serde_json::json!(["cp-1", "worker-1", "cp-2"]));
    assert_eq!(mode(&user.path("case.tar.gz")), 0o600);

    let files = tar(&user, &["-tzf", "case.tar.gz"]);
    let directory = files.split('/').next().unwrap();
    assert!(files.lines().all(|file| file.starts_with(directory)), "{files}");
    assert!(!files.contains("etcd-members.json/") && files.contains("/members.json"), "{files}");
    let read = |name: &str| tar(&user, &["-xzOf", "case.tar.gz", &format!("{directory}/{name}")]);
    let summary = read("summary.txt");
    assert!(
        summary.contains("$ musterctl members\nNAME") && summary.contains("worker-1"),
        "{summary}"
    );
    // The scripted nodes have no units.
    let read_me = read("README.txt");
    assert!(read_me.contains("nodes/cp-2/services.json: cannot list the units"), "{read_me}");

    let again = user.run_at(&[node.address], &bundle);
    assert!(again.failure(1).contains("case.tar.gz already exists"), "{again:?}");
    let wrong = user.run_at(&[node.address], &["debug", "bundle", "--recipient", "age1x"]);
    assert!(wrong.failure(2).contains("is not a public key of age"), "{wrong:?}");
    let encrypted = ["debug", "bundle", "--recipient"];
    let key = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    let output = user.run_at(&[node.address], &[&encrypted[..], &[key]].concat());
    assert!(output.err.contains(".tar.gz.age ("), "{output:?}");
    assert!(output.err.contains("the result is incomplete: "), "{output:?}");
}

#[test]
fn wrong_keys_of_age_are_refused_and_not_repeated() {
    let user = TestUser::new();
    let node = MockNode::start(&user.init());
    let (key_file, public) = muster_age::generate_key();
    let private = key_file.lines().last().unwrap();
    let old = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    for (line, code, expected) in [
        (format!("debug bundle --recipient {private}"), 2, "--recipient: key 1 is a private key"),
        (format!("debug bundle --recipient {}", &public[..1900]), 2, "has 1900 characters"),
        (
            format!("debug bundle --recipient {old} --recipient {public}"),
            2,
            "post-quantum keys (key 2) and X25519 keys (key 1)",
        ),
        (format!("debug bundle out.age {private}"), 2, "unexpected argument"),
        (format!("etcd restore backup.age --identity {private}"), 1, "AGE-SECRET-KEY-…"),
        (format!("etcd restore backup.age --identity {public}"), 1, "age1pq1"),
    ] {
        let output = user.run_at(&[node.address], &line.split(' ').collect::<Vec<_>>());
        let message = output.failure(code);
        assert!(message.contains(expected), "{message}");
        assert!(message.len() < 500 && !message.contains(&private[20..40]), "{message}");
    }
}

/// Regression: without a majority, the calls that need a leader used all the time.
#[test]
fn a_call_that_waits_does_not_hold_back_the_other_files() {
    let user = TestUser::new();
    let cluster = user.init();
    let node = MockNode::start(&cluster);
    cluster.script(|script| script.never_answered = Some("show_pki".to_owned()));
    let line = ["debug", "bundle", "--timeout", "5m", "-e", &node.address.to_string()];
    let mut bundle = user.command(&line).spawn().unwrap();
    let is_asked =
        || cluster.received.lock().unwrap().calls.iter().any(|call| call == "list_audit");
    let begun = Instant::now();
    while !is_asked() && begun.elapsed() < Duration::from_secs(30) {
        std::thread::sleep(Duration::from_millis(50));
    }
    bundle.kill().unwrap();
    bundle.wait().unwrap();
    assert!(is_asked());
}
