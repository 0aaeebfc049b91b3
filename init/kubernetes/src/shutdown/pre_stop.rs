//! The `preStop` hook of a container.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use muster_kubernetes_objects::{ContainerPort, HttpGetAction, IntOrString, LifecycleHandler};
use tokio::time::sleep;

use crate::cri::{Container, ContainerClient};

const HOOK: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";

/// Runs it without a time limit, if the container has one.
pub(super) async fn run(client: &ContainerClient, container: &Container) -> io::Result<()> {
    let Some(hook) = container.annotations.get(HOOK) else { return Ok(()) };
    let hook: LifecycleHandler = serde_json::from_str(hook)?;
    if let Some(action) = hook.sleep {
        sleep(Duration::from_secs(action.seconds)).await;
    } else if let Some(action) = hook.exec {
        client.exec(container, action.command).await?;
    } else if let Some(action) = hook.http_get {
        let ports = container.annotations.get(PORTS).map_or("[]", String::as_str);
        let ports: Vec<_> = serde_json::from_str(ports)?;
        let port = action
            .port
            .as_ref()
            .and_then(|port| port_number(port, &ports))
            .ok_or_else(|| io::Error::other("the container has no such port"))?;
        let address = client.pod_address(container).await?.unwrap_or(Ipv4Addr::LOCALHOST.into());
        Box::pin(get(SocketAddr::new(address, port), &action)).await?;
    }
    Ok(())
}

fn port_number(port: &IntOrString, ports: &[ContainerPort]) -> Option<u16> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            ports.iter().find(|one| one.name.as_ref() == Some(name))?.container_port
        }
    };
    number.try_into().ok()
}

async fn get(address: SocketAddr, action: &HttpGetAction) -> io::Result<()> {
    if action.scheme == "HTTPS" || !action.host.is_empty() {
        return Err(io::Error::other(
            "only plain HTTP to the pod itself is supported at a shutdown",
        ));
    }
    let url = format!("http://{address}/{}", action.path.trim_start_matches('/'));
    let mut request = muster_http::plain_client()?.get(url);
    for header in &action.http_headers {
        request = request.header(&header.name, &header.value);
    }
    request.send().await.map(drop).map_err(muster_http::root_cause)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::api::parse;

    #[test]
    fn a_port_is_a_number_or_a_name() {
        let ports = json!([{"containerPort": 53}, {"name": "http", "containerPort": 8080}]);
        let ports: Vec<_> = parse(&ports).unwrap();
        let found = [json!(80), json!("http"), json!("other"), json!(70_000)]
            .map(|one| port_number(&parse(&one).unwrap(), &ports));
        assert_eq!(found, [Some(80), Some(8080), None, None]);
    }

    #[tokio::test]
    async fn a_hook_sends_its_own_headers_and_follows_no_redirect() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serve_once = async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).await.unwrap() > 0, "{head}");
            }
            stream.write_all(b"HTTP/1.1 302 Found\r\nlocation: /b\r\n\r\n").await.unwrap();
            head
        };
        let action = json!({"path": "stop?a=1", "httpHeaders": [{"name": "Host", "value": "web"}]});
        let action = parse(&action).unwrap();
        let (result, head) = tokio::join!(get(address, &action), serve_once);
        result.unwrap();
        assert!(head.starts_with("GET /stop?a=1 HTTP/1.1\r\n"), "{head}");
        assert!(head.lines().filter(|line| line.starts_with("host:")).eq(["host: web"]), "{head}");
    }
}
