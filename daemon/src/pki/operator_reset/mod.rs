//! `musterd operator reset`: a new admin when the keys of all others are lost. Run by root on a majority of
//! the control-plane machines. The command and the node that runs on the machine share one file in the state
//! directory, which only root and the user of `musterd` can open.
//!
//! The command keeps the file locked while it waits. A request without its command is removed, so one that
//! was left behind never counts. [`muster_state::ResetConsent`] has the rules of the cluster.

mod command;
mod task;

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};

use muster_types::OperatorKey;
use serde::{Deserialize, Serialize};

pub use command::{Reset, run};
pub use task::run as answer;

/// Largest file, in bytes: a request and its answer.
const MAX_BYTES: u64 = 16 << 10;

/// The first line of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResetRequest {
    public_key: OperatorKey,
    /// Name of the new admin.
    name: String,
}

/// The second line: the node's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResetAnswer {
    /// Description of the result, with the next step.
    message: String,
    outcome: ResetOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum ResetOutcome {
    /// The new admin can use the cluster.
    Done,
    /// Other machines must consent too.
    Pending,
    /// Nothing was changed.
    Refused,
}

fn request_file(state_dir: &Path) -> PathBuf {
    state_dir.join("operator-reset")
}

/// Reads the request, and the answer if there is one. `None` while a line is incomplete.
fn read(file: &mut File) -> io::Result<Option<(ResetRequest, Option<ResetAnswer>)>> {
    file.rewind()?;
    let mut text = String::new();
    file.take(MAX_BYTES).read_to_string(&mut text)?;
    Ok(parse(&text))
}

fn parse(text: &str) -> Option<(ResetRequest, Option<ResetAnswer>)> {
    let (request, rest) = text.split_once('\n')?;
    let answer = rest.split_once('\n').and_then(|(answer, _)| serde_json::from_str(answer).ok());
    Some((serde_json::from_str(request).ok()?, answer))
}

#[cfg(test)]
mod tests {
    use muster_fuzz::{FuzzVerdict, refused, target};

    use super::*;

    #[test]
    fn reset_file() {
        let request = ResetRequest {
            public_key: muster_types::PublicKey::from_bytes([7; 32]).into(),
            name: "alice".to_owned(),
        };
        let answer = ResetAnswer { message: "read on".to_owned(), outcome: ResetOutcome::Pending };
        let lines = [serde_json::to_string(&request), serde_json::to_string(&answer)];
        let text = lines.map(|line| line.unwrap() + "\n");
        muster_compat::check("node/operator-reset.jsonl", text.concat().as_bytes());
        assert_eq!(parse(&text[0]), Some((request.clone(), None)));
        assert_eq!(parse(&text.concat()), Some((request, Some(answer))));
        target("reset_file").seed(text.concat().into_bytes()).memory(1 << 20, 64).run(|bytes| {
            match std::str::from_utf8(bytes).ok().and_then(parse) {
                Some(_) => FuzzVerdict::Accepted,
                None => refused("no request"),
            }
        });
    }
}
