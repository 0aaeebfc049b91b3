//! Fuzz target for the requests that this node answers itself. See `muster_fuzz`.

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_machine::files::parse_path;
use muster_messages::operator as wire;
use muster_types::UnixMillis;
use prost::Message;

use super::{logs, probe};

/// Prefixes a message with the number of its kind.
fn kind(number: u8, message: &impl Message) -> Vec<u8> {
    [vec![number], message.encode_to_vec()].concat()
}

fn read<Q: Message + Default>(
    body: &[u8],
    check: impl FnOnce(Q) -> Result<(), String>,
) -> FuzzVerdict {
    match Q::decode(body) {
        Ok(request) => check(request).map_or_else(refused, |()| FuzzVerdict::Accepted),
        Err(error) => refused(error),
    }
}

fn read_path(path: &str) -> Result<(), String> {
    let parsed = parse_path(path).map_err(|error| error.to_string())?;
    let is_plain = parsed.split('/').skip(1).all(|part| ![".", ".."].contains(&part));
    assert!(parsed.starts_with('/') && is_plain, "{parsed:?}");
    Ok(())
}

#[test]
fn node_call() {
    let path = || "/etc/hosts".to_owned();
    let probed = wire::ProbeRequest {
        kind: wire::probe_request::Kind::Tcp.into(),
        host: "cp-1".to_owned(),
        port: 80,
        count: 1,
    };
    let seeds = [
        kind(
            0,
            &wire::LogsRequest { unit: "etcd".to_owned(), tail: Some(5), ..Default::default() },
        ),
        kind(1, &probed),
        kind(2, &wire::ReadFileRequest { path: path() }),
        kind(3, &wire::ListFilesRequest { path: path() }),
        kind(
            4,
            &wire::ControlUnitRequest { unit: "etcd".to_owned(), action: 1, ..Default::default() },
        ),
        kind(5, &wire::DescribeMachineRequest { subject: 1 }),
        kind(6, &wire::KernelLogRequest { follow: true, tail: Some(1), since_ms: 1 }),
    ];
    target("node_call").seeds(seeds).run(|bytes| {
        let Some((kind, body)) = bytes.split_first() else { return refused("empty input") };
        match kind % 7 {
            0 => read(body, |request: wire::LogsRequest| {
                let selected = logs::selection(&request, UnixMillis::from_millis(1));
                assert!(selected.since.is_none_or(|since| since <= UnixMillis::from_millis(1)));
                Ok(())
            }),
            1 => read(body, |request: wire::ProbeRequest| {
                probe::check(&request).map(drop).map_err(|status| status.message().to_owned())
            }),
            2 => read(body, |request: wire::ReadFileRequest| read_path(&request.path)),
            3 => read(body, |request: wire::ListFilesRequest| read_path(&request.path)),
            4 => read(body, |_: wire::ControlUnitRequest| Ok(())),
            5 => read(body, |_: wire::DescribeMachineRequest| Ok(())),
            _ => read(body, |_: wire::KernelLogRequest| Ok(())),
        }
    });
}
