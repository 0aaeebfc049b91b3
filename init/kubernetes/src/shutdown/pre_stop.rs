//! The `preStop` hook of a container.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::api::{items, text};
use crate::cri::{Container, ContainerClient};

const HOOK: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";

/// Runs it without a time limit, if the container has one.
pub(super) async fn run(client: &ContainerClient, container: &Container) -> io::Result<()> {
    let annotation = |key| {
        let json = container.annotations.get(key);
        json.map_or(Ok(Value::Null), |json| serde_json::from_str::<Value>(json))
    };
    let hook = annotation(HOOK)?;
    if let Some(seconds) = hook["sleep"]["seconds"].as_u64() {
        sleep(Duration::from_secs(seconds)).await;
    } else if let Some(exec) = hook.get("exec") {
        let command = items(&exec["command"]).map(|word| text(word).to_owned());
        client.exec(container, command.collect()).await?;
    } else if let Some(action) = hook.get("httpGet") {
        let port = port(&action["port"], &annotation(PORTS)?)
            .ok_or_else(|| io::Error::other("the container has no such port"))?;
        let address = client.pod_address(container).await?.unwrap_or(Ipv4Addr::LOCALHOST.into());
        Box::pin(get(SocketAddr::new(address, port), action)).await?;
    }
    Ok(())
}

/// `port` is a number, or the name of one of `ports`.
fn port(port: &Value, ports: &Value) -> Option<u16> {
    let named = || items(ports).find(|one| one["name"] == *port)?["containerPort"].as_u64();
    port.as_u64().or_else(named)?.try_into().ok()
}

async fn get(address: SocketAddr, action: &Value) -> io::Result<()> {
    if action["scheme"] == "HTTPS" || !text(&action["host"]).is_empty() {
        return Err(io::Error::other(
            "only plain HTTP to the pod itself is supported at a shutdown",
        ));
    }
    let mut request = Request::get(format!("/{}", text(&action["path"]).trim_start_matches('/')));
    for one in items(&action["httpHeaders"]) {
        request = request.header(text(&one["name"]), text(&one["value"]));
    }
    if request.headers_ref().is_some_and(|headers| !headers.contains_key(header::HOST)) {
        request = request.header(header::HOST, address.to_string());
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    // The connection ends once the sender and the response are dropped.
    let call = async move { sender.send_request(request).await.map(drop) };
    tokio::join!(call, connection).0.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_is_a_number_or_a_name() {
        let ports = json!([{"containerPort": 53}, {"name": "http", "containerPort": 8080}]);
        let found =
            [json!(80), json!("http"), json!("other"), json!(70_000)].map(|one| port(&one, &ports));
        assert_eq!(found, [Some(80), Some(8080), None, None]);
    }
}
