//! A real terminal for `musterctl`: a tmux server of its own on the operator's machine, with a shell.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::ctl::{binary, output_of};
use crate::{LabCluster, eventually};

/// Drop ends the server, and the programs in it.
#[derive(Debug)]
pub struct Tmux {
    socket: PathBuf,
}

impl Tmux {
    /// Starts a shell that has `musterctl` with the cluster's context.
    pub fn start(cluster: &LabCluster, columns: u16, rows: u16) -> Result<Self> {
        let home = cluster.operator.dir();
        let tmux = Self { socket: home.join("tmux") };
        let programs = binary("musterctl")?.with_file_name("");
        let mut command = cluster.operator.client("tmux");
        command.arg("-S").arg(&tmux.socket).args(["-u", "-f", "/dev/null", "new-session", "-d"]);
        command.args(["-x", &columns.to_string(), "-y", &rows.to_string(), "env"]);
        command.arg(format!("PATH={}:/usr/sbin:/usr/bin:/bin", programs.display())).arg("dash");
        command.env("MUSTER_CONFIG", home.join("contexts")).env("LANG", "C.UTF-8");
        output_of(command.env_remove("NO_COLOR").env_remove("TMUX").current_dir(home))?
            .success()?;
        Ok(tmux)
    }

    /// Runs a command of tmux, and returns its output.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        output_of(Command::new("tmux").arg("-u").arg("-S").arg(&self.socket).args(arguments))?
            .success()
    }

    /// Presses keys, by their names in tmux. Any other word is typed.
    pub fn press(&self, keys: &[&str]) -> Result<()> {
        self.run(&[&["send-keys"], keys].concat()).map(drop)
    }

    pub fn resize(&self, columns: u16, rows: u16) -> Result<()> {
        self.run(&["resize-window", "-x", &columns.to_string(), "-y", &rows.to_string()]).map(drop)
    }

    pub fn screen(&self) -> Result<String> {
        self.run(&["capture-pane", "-p"])
    }

    /// Returns the screen with the escape sequences of its styles.
    pub fn styled_screen(&self) -> Result<String> {
        self.run(&["capture-pane", "-p", "-e", "-N"])
    }

    /// Waits until the screen has all these texts, and returns it. Spaces and line breaks count as one space.
    pub fn until_shown(&self, texts: &[&str]) -> Result<String> {
        eventually(&format!("{texts:?} on the screen"), || {
            let screen = self.screen()?;
            let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
            ensure!(texts.iter().all(|text| words.contains(text)), "{screen}");
            Ok(screen)
        })
    }

    /// Waits for the end of a program, and checks its exit code and that the terminal is as a shell needs it.
    pub fn until_restored(&self, code: u8) -> Result<()> {
        let state = |format| self.run(&["display-message", "-p", format]);
        eventually("the shell", || {
            let found = state("#{pane_current_command} #{alternate_on} #{cursor_flag}")?;
            ensure!(found.trim() == "dash 0 1", "{found}");
            Ok(())
        })?;
        self.press(&[
            "code=$?; clear; echo ended $code $(stty -a | grep -o '.icanon') .",
            "Enter",
        ])?;
        self.until_shown(&[&format!("ended {code} icanon .")]).map(drop)
    }

    /// Returns the id of the process that the shell runs.
    pub fn program(&self) -> Result<u32> {
        let shell = self.run(&["display-message", "-p", "#{pane_pid}"])?;
        let children =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", shell.trim()))?;
        Ok(children.trim().parse()?)
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.run(&["kill-server"]).ok();
    }
}
