//! The `preStop` hook of a container.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use muster_kubernetes_objects::{ContainerPort, HttpGetAction, IntOrString, LifecycleHandler};
use tokio::time::sleep;

use crate::cri::{Container, ContainerClient, NamespaceMode, PodSandboxStatus};

const HOOK: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";

/// Runs it without a time limit, if the container has one. `lost`: addresses that another node's pods may have by now.
pub(super) async fn run(
    client: &ContainerClient,
    container: &Container,
    lost: &[IpAddr],
) -> io::Result<()> {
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
        let address = own_address(client.sandbox_of(container).await?, lost)
            .ok_or_else(|| io::Error::other("the pod has no address of its own"))?;
        Box::pin(get(SocketAddr::new(address, port), &action)).await?;
    }
    Ok(())
}

/// The pod's author chooses the port, the path and the headers, and the request comes from the host. So it must reach
/// nothing but that pod.
fn own_address(sandbox: PodSandboxStatus, lost: &[IpAddr]) -> Option<IpAddr> {
    let options = sandbox.linux.and_then(|linux| linux.namespaces?.options);
    let is_in_host = options.is_some_and(|options| options.network() == NamespaceMode::Node);
    let reported = sandbox.network.and_then(|network| network.ip.parse().ok());
    let loopback = is_in_host.then_some(Ipv4Addr::LOCALHOST.into());
    reported.filter(|address| !lost.contains(address)).or(loopback)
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
    use crate::cri::generated::cri;

    /// The bug: the hook of a pod without an address went to the host's loopback, and that of a stray one to another pod.
    #[test]
    fn a_hook_reaches_only_its_own_pod() {
        for (mode, ip, expected) in [
            (NamespaceMode::Pod, "10.244.0.2", Some([10, 244, 0, 2])),
            (NamespaceMode::Pod, "10.244.9.2", None),
            (NamespaceMode::Pod, "", None),
            (NamespaceMode::Node, "", Some([127, 0, 0, 1])),
        ] {
            let options = Some(cri::NamespaceOption { network: mode.into() });
            let namespaces = Some(cri::Namespace { options });
            let sandbox = PodSandboxStatus {
                network: Some(cri::PodSandboxNetworkStatus { ip: ip.to_owned() }),
                linux: Some(cri::LinuxPodSandboxStatus { namespaces }),
                ..PodSandboxStatus::default()
            };
            let found = own_address(sandbox, &[[10, 244, 9, 2].into()]);
            assert_eq!(found, expected.map(IpAddr::from), "{mode:?} {ip}");
        }
        assert_eq!(own_address(PodSandboxStatus::default(), &[]), None);
    }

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
