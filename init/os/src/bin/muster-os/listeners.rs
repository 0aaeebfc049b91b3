//! The sockets of the maintenance mode.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use muster_os::hardware;
use muster_os::maintenance::PORT;
use muster_os::maintenance::discovery::{self, Announcement};
use muster_os::maintenance::messages::MachineDescription;
use muster_os::maintenance::server::{self, MachineAccess};
use muster_os::run::Attempted as _;
use muster_pki::identity::IdentityKey;
use muster_pki::tls::maintenance_server_config;
use rustls::ServerConfig;

use crate::console::log;
use crate::machine::{Machine, is_live, now};
use crate::{recovery, requests};

/// Sessions at a time, and those of one address. Each has a thread.
const MAX_SESSIONS: usize = 64;
const MAX_OF_ONE_SOURCE: usize = 4;

pub(crate) fn bind() -> Result<(TcpListener, UdpSocket), String> {
    // The first takes both families, and fails if the kernel has no IPv6.
    let any: [SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, PORT).into(), (Ipv4Addr::UNSPECIFIED, PORT).into()];
    let bound = TcpListener::bind(&any[..]).and_then(|tcp| Ok((tcp, UdpSocket::bind(&any[..])?)));
    bound.cannot(format!("listen on port {PORT}"))
}

pub(crate) fn announce(socket: &UdpSocket, machine: &Machine) {
    let boot_id = muster_files::boot_id().unwrap_or_default();
    let announcement = || {
        let report = machine.report();
        Announcement {
            boot_id: boot_id.clone(),
            name: report.name.as_ref().map(ToString::to_string).unwrap_or_default(),
            cluster: report.cluster.clone(),
            port: report.port,
            is_in_maintenance: report.is_in_maintenance,
        }
    };
    loop {
        discovery::answer(socket, announcement).ok(); // the caller asks again
    }
}

/// Outside of the maintenance mode, a connection is closed unread.
pub(crate) fn serve(listener: &TcpListener, machine: &Machine) {
    let tls = Arc::new(maintenance_server_config(IdentityKey::generate().self_signed(now())));
    let sources = Mutex::new(Vec::<IpAddr>::new());
    let sources = || sources.lock().unwrap_or_else(PoisonError::into_inner);
    thread::scope(|scope| {
        for socket in listener.incoming().flatten() {
            let Ok(source) = socket.peer_addr().map(|peer| peer.ip().to_canonical()) else {
                continue;
            };
            let own = sources().iter().filter(|other| **other == source).count();
            if !machine.report().is_in_maintenance
                || own >= MAX_OF_ONE_SOURCE
                || sources().len() >= MAX_SESSIONS
            {
                continue;
            }
            sources().push(source);
            let (tls, sources) = (Arc::clone(&tls), &sources);
            scope.spawn(move || {
                session((socket, tls), source, machine);
                let mut sources = sources();
                if let Some(at) = sources.iter().position(|other| *other == source) {
                    sources.swap_remove(at);
                }
            });
        }
    });
}

fn session(connection: (TcpStream, Arc<ServerConfig>), source: IpAddr, machine: &Machine) {
    let report = machine.report().clone();
    let description = MachineDescription {
        name: report.name.map(|name| name.to_string()).unwrap_or_default(),
        version: machine.version.clone(),
        architecture: std::env::consts::ARCH.to_owned(),
        uuid: hardware::uuid(),
        is_live: is_live(),
        state: report.state,
        disks: hardware::disks(),
        interfaces: hardware::links(),
    };
    let (image_key, operators) = (machine.seed().image_key, machine.operators());
    let disk = recovery::disk_access(machine);
    let access = MachineAccess { code: machine.code.clone(), image_key, operators, disk };
    let served = server::serve(connection, (description, &access), |action, upload| {
        log(&format!("{source} requests: {action:?}"));
        requests::carry_out(machine, action, upload)
    });
    served.ok(); // `discover` only reads the description, and a stranger must not fill the journal
}
