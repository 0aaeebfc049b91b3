//! Completion of command lines, as the scripts of `musterctl completion` ask for it.

use std::process::Command;

use crate::support::{MockNode, TestUser};

/// Completes a line in bash. The words are those that bash passes to the function; `current` is the one
/// before the cursor.
fn complete_in_bash(user: &TestUser, words: &[&str], current: &str) -> Vec<String> {
    let script = r#"
        source <(musterctl completion bash)
        current=$1; shift
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)) COMPREPLY=()
        _musterctl musterctl "$current" "${COMP_WORDS[COMP_CWORD - 1]}"
        printf '%s\n' "${COMPREPLY[@]}"
    "#;
    let program = user.command(&[]);
    let directory = std::path::Path::new(program.get_program()).parent().unwrap().to_owned();
    let mut bash = Command::new("bash");
    bash.args(["--norc", "-euc", script, "bash", current, "musterctl"]).args(words);
    bash.env_clear().env("HOME", user.path("")).env("MUSTER_CONFIG", user.path("config"));
    bash.env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
    let output = bash.current_dir(user.path("")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "the terminal shows an error");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_what_the_cluster_and_the_user_have() {
    let user = TestUser::new();
    let cluster = user.init();
    let node = MockNode::start(&cluster);
    let address = node.address.to_string();
    let names = |words: &[&str], current| complete_in_bash(&user, words, current);
    assert_eq!(user.run(&["context", "endpoints", &address]).code, 0);
    assert_eq!(names(&["describe", "c"], "c"), [""], "completion makes no first contact");
    assert_eq!(user.run(&["members"]).code, 0);
    for (words, current, expected) in [
        (&["node", "remove", ""][..], "", &["cp-1", "worker-1", "cp-2"][..]),
        (&["describe", "cp"], "cp", &["cp-1", "cp-2"]),
        (&["status", "-n", "cp-1,w"], "cp-1,w", &["cp-1,worker-1"]),
        // Bash splits these at the `=`, and replaces only what follows it.
        (&["status", "-n", "role", "=", "w"], "w", &["worker"]),
        (&["members", "--output", "=", "j"], "j", &["json"]),
        (&["members", "--output", "="], "", &["table", "json", "yaml"]),
        (&["members", "--context", ""], "", &["demo"]),
        (&["context", "use", "d"], "d", &["demo"]),
        (&["token", "create", "--role", "w"], "w", &["worker"]),
        (&["etcd", "forf"], "forf", &["forfeit-leadership"]),
        (&["health", "--wa"], "--wa", &["--wait", "--watch"]),
        (&["config", "apply", "-f", "dem"], "dem", &["demo/"]),
    ] {
        let mut found = names(words, current);
        found.sort();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        assert_eq!(found, expected, "{words:?}");
    }
}

#[test]
fn a_cluster_that_does_not_answer_costs_neither_time_nor_an_error() {
    let user = TestUser::new();
    let cluster = user.init();
    let node = MockNode::start(&cluster);
    assert_eq!(user.run(&["context", "endpoints", &node.address.to_string()]).code, 0);
    assert_eq!(user.run(&["members"]).code, 0);
    cluster.script(|script| script.never_answered = Some("members".to_owned()));
    let started = std::time::Instant::now();
    assert_eq!(complete_in_bash(&user, &["describe", "c"], "c"), [""]);
    assert!(started.elapsed().as_secs() < 5, "{:?}", started.elapsed());
}

/// Types a line and a tab into an interactive zsh, and prints the words that it then runs.
const IN_ZSH: &str = r#"
    zmodload zsh/zpty
    zpty shell zsh -f
    zpty -w shell 'autoload compinit; compinit -u -D; source <(musterctl completion zsh); echo "RE"ADY'
    zpty -r shell seen '*READY*'
    zpty -w shell $'musterctl context use d\t\Caecho "RAN"- \Ce "E"ND'
    zpty -r shell seen '*END*'
    print -r -- ${seen##*RAN-}
"#;

#[test]
fn zsh_and_fish_complete_a_context() {
    let user = TestUser::new();
    user.init();
    let program = user.command(&[]);
    let directory = std::path::Path::new(program.get_program()).parent().unwrap();
    for (shell, script, expected) in [
        ("zsh", IN_ZSH, "use demo END"),
        (
            "fish",
            "musterctl completion fish | source; complete -C 'musterctl context use d'",
            "demo",
        ),
    ] {
        let mut command = Command::new(shell);
        command.args(["-c", script]).env_clear().current_dir("/");
        command.env("HOME", user.path("")).env("MUSTER_CONFIG", user.path("config"));
        let output = command
            .env("PATH", format!("{}:/usr/bin:/bin", directory.display()))
            .output()
            .expect("zsh and fish are installed");
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{shell}: {output:?}");
    }
}

/// The scripts of zsh and fish read a candidate with its description.
#[test]
fn other_shells_get_descriptions() {
    let user = TestUser::new();
    for (shell, line) in [("zsh", "forfeit-leadership:Move"), ("fish", "forfeit-leadership\tMove")]
    {
        let script = user.run(&["completion", shell]);
        assert!(script.out.contains(&format!("MUSTERCTL_COMPLETE={shell}")), "{script:?}");
        let words = ["--", "musterctl", "etcd", "forf"];
        let output = user.run_with(&[("MUSTERCTL_COMPLETE", shell)], &words);
        assert!(output.out.starts_with(line), "{output:?}");
    }
    let unknown = user.run_with(&[("MUSTERCTL_COMPLETE", "csh")], &["--", "musterctl", ""]);
    assert_eq!((unknown.code, unknown.out.as_str(), unknown.err.as_str()), (0, "", ""));
}
