//! `--watch`: an output that is repeated until Ctrl-C.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{MockNode, TestUser};

#[test]
fn a_watched_list_outlives_a_lost_majority_and_ends_cleanly() {
    let user = TestUser::new();
    let cluster = user.init();
    let node = MockNode::start(&cluster);
    let address = node.address.to_string();
    let args = ["members", "-w", "100ms", "-o", "json", "--timeout", "1s", "-e", &address];
    let mut command = user.command(&args);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next =
        || -> serde_json::Value { serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap() };
    assert_eq!(
        (next()["leader"].clone(), next()["leader"].clone()),
        ("cp-1".into(), "cp-1".into())
    );
    cluster.script(|script| script.unavailable_calls = 12);
    // Earlier outputs may still be in the pipe.
    while cluster.script.lock().unwrap().unavailable_calls > 0 {
        next();
    }
    assert_eq!(next()["members"].as_array().unwrap().len(), 3);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let mut errors = String::new();
    child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
    assert!(errors.contains("hears no majority"), "{errors}");
    assert!(errors.lines().count() <= 2, "the same failure is reported once: {errors}");
}
