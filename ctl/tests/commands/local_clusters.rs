//! Local clusters with a script in place of `musterd`.

use std::os::unix::fs::DirBuilderExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::TestUser;

/// Returns the nodes of the local cluster `demo` that run.
fn running(user: &TestUser) -> usize {
    let output = user.run(&["cluster", "show", "-o", "json"]);
    let shown: Value = serde_json::from_str(&output.out).unwrap_or_default();
    let nodes = shown["nodes"].as_array().cloned().unwrap_or_default();
    nodes.iter().filter(|node| node["running"] == true).count()
}

/// Runs `cluster create` until it has started both nodes, which never become healthy.
fn creating(user: &TestUser) -> Child {
    creating_with(user, "exec sleep 300")
}

/// The same with this script in place of `musterd`.
fn creating_with(user: &TestUser, script: &str) -> Child {
    let musterd = user.fake_musterd(script);
    let mut create = user.command(&["cluster", "create", "--dir", "c", "--control-planes", "1"]);
    create.env("MUSTERD", musterd).stdout(Stdio::piped()).stderr(Stdio::piped());
    let create = create.spawn().unwrap();
    let begun = Instant::now();
    while running(user) < 2 {
        assert!(begun.elapsed() < Duration::from_secs(30), "no nodes");
        std::thread::sleep(Duration::from_millis(50));
    }
    create
}

/// Regression: SIGTERM and SIGHUP left the nodes running, without a word.
#[test]
fn a_signal_during_create_stops_the_nodes() {
    for signal in ["INT", "TERM", "HUP"] {
        let user = TestUser::new();
        let create = creating(&user);
        let (kill, pid) = (format!("-{signal}"), create.id().to_string());
        assert!(Command::new("kill").args([kill, pid]).status().unwrap().success());
        let output = create.wait_with_output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(3), "{signal}: {error}");
        assert!(error.contains(&format!("interrupted by SIG{signal}")), "{error}");
        assert!(error.contains("all started processes were stopped"), "{error}");
        assert_eq!(running(&user), 0, "{signal}");
        assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
    }
}

#[test]
fn a_local_cluster_is_stopped_and_started_by_its_name() {
    let user = TestUser::new();
    let create = creating(&user);
    let musterd = user.fake_musterd("exec sleep 300");
    let environment = [("MUSTERD", musterd.as_str())];
    let output = user.run_with(&environment, &["cluster", "create"]);
    let error = output.failure(1);
    assert!(error.contains("demo exists: all of its nodes run (cp-1, worker-1)"), "{error}");

    let output = user.run(&["cluster", "stop", "demo"]);
    assert_eq!((output.code, running(&user)), (0, 0), "{output:?}");
    assert!(output.err.starts_with("Stopped 2 processes of demo. `musterctl cluster start demo`"));
    assert!(user.path("c/cluster.yaml").exists());
    let ended = create.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(3), "{}", String::from_utf8_lossy(&ended.stderr));
    // Regression: no command found the cluster afterwards.
    let removed = user.run(&["context", "remove", "demo", "--yes"]);
    assert!(removed.failure(78).contains("musterctl cluster destroy demo"), "{removed:?}");
    assert_eq!(user.run(&["context", "add", "config/contexts/demo", "--name", "copy"]).code, 0);
    assert_eq!(user.run(&["context", "remove", "copy", "--yes"]).code, 0);
    assert_eq!(user.run(&["cluster", "stop", "-o", "json"]).json()["stopped"], 0);

    // It does not become healthy either, so its processes are stopped again.
    let output = user.run_with(&environment, &["cluster", "start", "--timeout", "1s"]);
    assert!(output.failure(3).contains("not healthy in time"), "{output:?}");
    assert_eq!(running(&user), 0);
    let output = user.run_with(&environment, &["cluster", "start", "other"]);
    assert!(output.failure(1).contains("there is no local cluster other"), "{output:?}");
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
}

/// Leaves the two nodes running, without a command that watches them.
fn leave_running(user: &TestUser, script: &str) {
    let mut create = creating_with(user, script);
    create.kill().unwrap();
    create.wait().unwrap();
}

#[test]
fn a_power_cut_ends_one_node_with_its_children_and_without_a_shutdown() {
    let user = TestUser::new();
    // The child holds a lock that is named after its node, and would outlive its parent.
    let script = "trap 'touch shut-down' TERM\n\
                  flock \"$4.lock\" sh -c \"touch $4.ready; exec sleep 60\" &\n\
                  wait";
    leave_running(&user, script);
    let begun = Instant::now();
    while !user.path("worker-1.ready").exists() || !user.path("cp-1.ready").exists() {
        assert!(begun.elapsed() < Duration::from_secs(30), "no children");
        std::thread::sleep(Duration::from_millis(50));
    }
    let is_held = |name: &str| std::fs::File::open(user.path(name)).unwrap().try_lock().is_err();
    let cut = |node: &str| user.run(&["cluster", "power-cut", node, "-o", "json"]);

    let unknown = cut("worker-2");
    assert!(unknown.failure(1).contains("available: cp-1, worker-1"), "{unknown:?}");
    assert_eq!(cut("worker-1").json()["wasRunning"], true);
    assert!(!is_held("worker-1.lock") && is_held("cp-1.lock"));
    assert_eq!(cut("worker-1").json()["wasRunning"], false);
    assert_eq!(running(&user), 1);
    assert_eq!(cut("cp-1").json()["wasRunning"], true);
    assert!(!user.path("shut-down").exists());
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
}

#[test]
fn a_wipe_erases_only_the_confirmed_node_and_never_the_only_control_plane() {
    let user = TestUser::new();
    leave_running(&user, "exec sleep 300");
    let [control, worker] = ["c/cp-1/state", "c/worker-1/state"].map(|path| user.path(path));
    for state in [&control, &worker] {
        std::fs::create_dir_all(state.join("data")).unwrap();
    }
    assert!(user.run(&["cluster", "wipe", "worker-1"]).failure(2).contains("--yes"));
    let output = user.run(&["cluster", "wipe", "cp-1", "--yes"]);
    assert!(output.failure(1).contains("the only control-plane node"), "{output:?}");
    assert!(running(&user) == 2 && control.exists() && worker.exists());

    // Like a `musterd` that was started by hand.
    let lock = std::fs::File::create(worker.join("lock")).unwrap();
    lock.lock().unwrap();
    let wipe = || user.run(&["cluster", "wipe", "worker-1", "--yes"]);
    assert!(wipe().failure(1).contains("is in use by") && worker.exists());
    lock.unlock().unwrap();

    for _ in 0..2 {
        assert_eq!(wipe().code, 0);
        assert!(running(&user) == 1 && control.exists() && !worker.exists());
    }
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
}

#[test]
fn no_machine_is_added_to_a_cluster_that_is_stopped_or_does_not_answer() {
    let user = TestUser::new();
    leave_running(&user, "exec sleep 300");
    let musterd = user.path("musterd").display().to_string();
    let add = || user.run_with(&[("MUSTERD", musterd.as_str())], &["cluster", "add"]);
    let before = std::fs::read(user.path("c/cluster.yaml")).unwrap();
    add().failure(4);
    assert_eq!(user.run(&["cluster", "stop"]).code, 0);
    assert!(add().failure(1).contains("try: `musterctl cluster start demo`"));
    assert_eq!(std::fs::read(user.path("c/cluster.yaml")).unwrap(), before);
    assert!(!user.path("c/worker-2").exists());
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
}

#[test]
fn a_local_cluster_whose_musterd_ends_at_once_leaves_no_process_behind() {
    let user = TestUser::new();
    let musterd = user.fake_musterd("echo 'no etcd on the PATH' >&2\nexit 78");
    let path = musterd.as_str();
    let output = user.run_with(&[("MUSTERD", path)], &["cluster", "create", "--dir", "c"]);
    let error = output.failure(3);
    assert!(error.contains("musterd exited: no etcd on the PATH"), "{error}");
    assert!(error.contains("musterctl cluster destroy demo"), "{error}");
    let shown = user.run(&["cluster", "show", "-o", "json"]).json();
    assert!(shown["nodes"].as_array().unwrap().iter().all(|n| n["running"] == false), "{shown}");
    assert!(user.path("c/cp-1/musterd.log").exists());

    let output = user.run_with(&[("MUSTERD", path)], &["cluster", "create", "--dir", "d"]);
    let error = output.failure(1);
    assert!(error.contains("the local cluster demo exists: none of its nodes runs"), "{error}");
    assert!(error.contains("try: `musterctl cluster start demo`, `musterctl cluster destroy"));
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
    assert!(!user.path("c").exists() && !user.path("config/contexts/demo").exists());
    let output = user.run(&["cluster", "destroy"]);
    assert!(output.failure(1).contains("there is no local cluster demo"), "{output:?}");
}

#[test]
fn destroy_stops_what_was_started_and_nothing_else() {
    let user = TestUser::new();
    let musterd = user.fake_musterd("exec sleep 300");
    let mut bystander = Command::new("sleep").arg("300").spawn().unwrap();

    let environment = [("MUSTERD", musterd.as_str())];
    let args = ["cluster", "create", "--dir", "c", "--control-planes", "1", "--timeout", "1s"];
    let output = user.run_with(&environment, &args);
    assert!(output.failure(3).contains("not healthy in time"), "{output:?}");
    assert!(bystander.try_wait().unwrap().is_none(), "the bystander is dead");
    let shown = user.run(&["cluster", "show", "-o", "json"]).json();
    assert!(shown["nodes"].as_array().unwrap().iter().all(|n| n["running"] == false), "{shown}");
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
    assert!(bystander.try_wait().unwrap().is_none(), "the bystander is dead");
    bystander.kill().unwrap();
    bystander.wait().unwrap();
}

#[test]
fn an_interrupted_destroy_can_be_repeated() {
    let user = TestUser::new();
    let musterd = user.fake_musterd("exit 78");
    user.run_with(&[("MUSTERD", musterd.as_str())], &["cluster", "create", "--dir", "c"])
        .failure(3);
    std::fs::remove_dir_all(user.path("c")).unwrap();
    std::fs::create_dir(user.path("c")).unwrap();
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
    assert!(!user.path("c").exists() && !user.path("config/contexts/demo").exists());
}

#[test]
fn destroy_refuses_what_is_not_its_own_below_a_node_too() {
    let user = TestUser::new();
    let musterd = user.fake_musterd("exec sleep 300");
    let environment = [("MUSTERD", musterd.as_str())];
    let args = ["cluster", "create", "--dir", "c", "--control-planes", "1", "--timeout", "1s"];
    assert_eq!(user.run_with(&environment, &args).code, 3);

    let damaged = user.path("c/cp-1/state.damaged");
    std::fs::create_dir(&damaged).unwrap();
    let output = user.run(&["cluster", "destroy"]);
    assert!(output.failure(1).contains("c/cp-1 holds state.damaged, which"), "{output:?}");
    std::fs::remove_dir(&damaged).unwrap();

    // Like a `musterd` that was started by hand.
    std::fs::create_dir_all(user.path("c/cp-1/state")).unwrap();
    let lock = std::fs::File::create(user.path("c/cp-1/state/lock")).unwrap();
    lock.lock().unwrap();
    let output = user.run(&["cluster", "destroy"]);
    let holder = format!("c/cp-1/state is in use by process {}, which", std::process::id());
    let error = output.failure(1);
    assert!(error.contains(&holder) && error.contains("stop that musterd"), "{error}");
    assert!(user.path("c/cluster.yaml").exists() && user.path("c/worker-1").exists());
    drop(lock);
    assert_eq!(user.run(&["cluster", "destroy"]).code, 0);
    assert!(!user.path("c").exists());
}

/// `tests/docker.sh` has the cases that need Docker.
#[test]
fn create_without_docker_or_with_an_option_of_another_provider_creates_nothing() {
    let user = TestUser::new();
    for (options, code, expected) in [
        (["--provider", "docker", "--isolated"], 1, "docker is not on the PATH\n"),
        (["--provider=docker", "--etcd", "etcd"], 2, "--etcd is only for --provider process"),
        (["--provider=process", "--image", "a:1"], 2, "--image is only for --provider docker"),
        (
            ["--provider=qemu", "--kubernetes", "k"],
            2,
            "--kubernetes is only for --provider process",
        ),
        (["--provider=docker", "--memory", "2048"], 2, "--memory is only for --provider qemu"),
        (["--provider=qemu", "--memory", "2"], 2, "not a whole number from 512"),
        (
            ["--provider=qemu", "--image", "a.raw"],
            1,
            "lacks qemu-system-x86_64 (Debian: apt install",
        ),
    ] {
        let args = [&["cluster", "create", "--dir", "c"][..], &options].concat();
        let output = user.run_with(&[("PATH", "/nowhere")], &args);
        assert!(output.failure(code).contains(expected), "{output:?}");
        assert!(!user.path("c").exists() && !user.path("config").exists());
    }
}

#[test]
fn create_with_kubernetes_lists_what_is_missing_and_creates_nothing() {
    let user = TestUser::new();
    let musterd = user.fake_musterd("exit 0");
    let create = |programs: &str, directory: &str| {
        let environment = [("MUSTERD", musterd.as_str()), ("PATH", "/nowhere")];
        let args = ["cluster", "create", "--kubernetes", programs, "--dir", directory];
        let error = user.run_with(&environment, &args).failure(1).to_owned();
        assert!(!user.path(directory).exists() && !user.path("config").exists(), "{error}");
        error
    };
    let error = create("k8s", "/var/lib/muster-test");
    for problem in [
        "lacks nsenter (Debian: apt install util-linux)",
        "k8s is no directory: `musterctl components fetch ",
        "each node has its own /var/lib",
    ] {
        assert!(error.contains(problem), "{error}");
    }
    assert_eq!(error.contains("needs root"), !rustix::process::geteuid().is_root(), "{error}");

    std::fs::DirBuilder::new().mode(0o700).create(user.path("k8s")).unwrap();
    let error = create("k8s", "c");
    assert!(error.contains("the users of the control plane cannot enter"), "{error}");
}

#[test]
fn virtual_machines_are_neither_added_nor_wiped() {
    let user = TestUser::new();
    let directory = user.path(".local/state/muster/clusters/demo");
    let record = include_str!("../../../tests/compat/samples/ctl/cluster-in-qemu.yaml");
    std::fs::create_dir_all(directory.join("cp-1/state")).unwrap();
    std::fs::write(directory.join("cluster.yaml"), record).unwrap();
    for args in [&["cluster", "add"][..], &["cluster", "wipe", "cp-1", "--yes"]] {
        let output = user.run(args);
        assert!(output.failure(1).contains("keeps no copy of its image"), "{output:?}");
    }
    assert!(directory.join("cp-1/state").exists());
    assert_eq!(std::fs::read_to_string(directory.join("cluster.yaml")).unwrap(), record);
}
