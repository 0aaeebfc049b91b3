//! `interfaces`, `routes` and `netstat`.

use clap::Args;
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::socket::Protocol;
use muster_messages::operator::{Interface, Route, Socket};
use serde::Serialize;

use super::{MachineTableRow, show};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, format_size, non_empty, or_dash};

/// Routing table that packets use unless a rule says otherwise (`RT_TABLE_MAIN`).
const MAIN_TABLE: u32 = 254;

/// Show the network interfaces of nodes, with their addresses
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl interfaces -n worker-1")]
pub(crate) struct Interfaces {}

/// Show the routes of nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl routes -n worker-1")]
pub(crate) struct Routes {}

/// Show the TCP and UDP sockets of nodes, with their processes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl netstat -n cp-1\n  \
    musterctl netstat -n all --listening")]
pub(crate) struct Netstat {
    /// Only sockets that wait for connections or datagrams
    #[arg(long)]
    listening: bool,
}

impl Interfaces {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("list the interfaces", Subject::Interfaces);
        let rows = |interfaces: Vec<Interface>| interfaces.into_iter().map(InterfaceRow::from);
        show(api, out, what, |reply| rows(reply.interfaces).collect()).await
    }
}

impl Routes {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("list the routes", Subject::Routes);
        show(api, out, what, |reply| reply.routes.into_iter().map(RouteRow::from).collect()).await
    }
}

impl Netstat {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("list the sockets", Subject::Sockets);
        let is_shown = |socket: &Socket| !self.listening || socket.remote.is_empty();
        show(api, out, what, |reply| {
            reply.sockets.into_iter().filter(is_shown).map(SocketRow::from).collect()
        })
        .await
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct InterfaceRow {
    name: String,
    state: String,
    mtu: u32,
    hardware_address: Option<String>,
    addresses: Vec<String>,
    bytes_received: u64,
    bytes_sent: u64,
    errors: u64,
    dropped: u64,
}

impl From<Interface> for InterfaceRow {
    fn from(interface: Interface) -> Self {
        Self {
            name: interface.name,
            state: interface.state,
            mtu: interface.mtu,
            hardware_address: non_empty(interface.hardware_address),
            addresses: interface.addresses,
            bytes_received: interface.bytes_received,
            bytes_sent: interface.bytes_sent,
            errors: interface.errors,
            dropped: interface.dropped,
        }
    }
}

impl MachineTableRow for InterfaceRow {
    const LIST: &'static str = "interfaces";
    const HEADS: &'static [&'static str] =
        &["INTERFACE", "STATE", "MTU", "RECEIVED", "SENT", "ERRORS", "DROPPED", "ADDRESSES"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            or_dash(self.state.as_str()),
            self.mtu.to_string(),
            format_size(self.bytes_received),
            format_size(self.bytes_sent),
            self.errors.to_string(),
            self.dropped.to_string(),
            or_dash(self.addresses.join(" ")),
        ]
    }
}

#[derive(Debug, Serialize)]
struct RouteRow {
    destination: String,
    gateway: Option<String>,
    interface: Option<String>,
    source: Option<String>,
    metric: u32,
    table: u32,
    r#type: String,
}

impl From<Route> for RouteRow {
    fn from(route: Route) -> Self {
        Self {
            destination: route.destination,
            gateway: non_empty(route.gateway),
            interface: non_empty(route.interface),
            source: non_empty(route.source),
            metric: route.metric,
            table: route.table,
            r#type: route.r#type,
        }
    }
}

impl MachineTableRow for RouteRow {
    const LIST: &'static str = "routes";
    const HEADS: &'static [&'static str] =
        &["DESTINATION", "GATEWAY", "INTERFACE", "SOURCE", "METRIC", "TABLE", "TYPE"];

    fn cells(&self) -> Vec<String> {
        let text = |value: &Option<String>| or_dash(value.clone().unwrap_or_default());
        let table = match self.table {
            MAIN_TABLE => "main".to_owned(),
            other => other.to_string(),
        };
        vec![
            self.destination.clone(),
            text(&self.gateway),
            text(&self.interface),
            text(&self.source),
            self.metric.to_string(),
            table,
            self.r#type.clone(),
        ]
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct SocketRow {
    protocol: String,
    local: String,
    remote: Option<String>,
    state: String,
    receive_queue: u32,
    send_queue: u32,
    pid: Option<u32>,
    process: Option<String>,
}

impl From<Socket> for SocketRow {
    fn from(socket: Socket) -> Self {
        Self {
            protocol: Protocol::word_of(socket.protocol),
            local: socket.local,
            remote: non_empty(socket.remote),
            state: socket.state,
            receive_queue: socket.receive_queue,
            send_queue: socket.send_queue,
            pid: (socket.pid != 0).then_some(socket.pid),
            process: non_empty(socket.process),
        }
    }
}

impl MachineTableRow for SocketRow {
    const LIST: &'static str = "sockets";
    const HEADS: &'static [&'static str] =
        &["PROTOCOL", "RECEIVE Q", "SEND Q", "LOCAL", "REMOTE", "STATE", "PROCESS"];

    fn cells(&self) -> Vec<String> {
        let process = match (self.pid, &self.process) {
            (Some(pid), Some(name)) => format!("{name} ({pid})"),
            _ => "-".to_owned(),
        };
        vec![
            self.protocol.clone(),
            self.receive_queue.to_string(),
            self.send_queue.to_string(),
            self.local.clone(),
            or_dash(self.remote.clone().unwrap_or_default()),
            self.state.clone(),
            process,
        ]
    }
}
