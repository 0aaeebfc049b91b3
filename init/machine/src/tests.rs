use std::net::{TcpListener, UdpSocket};

use super::*;
use muster_messages::operator::socket::Protocol;

fn ask(subject: Subject) -> DescribeMachineReply {
    let reply = describe(&DescribeMachineRequest { subject: subject.into() }).unwrap();
    assert_eq!(reply.left_out, 0);
    reply
}

#[test]
fn this_process_is_listed_with_its_work() {
    let me = std::process::id();
    // Some work, so that the process has used a CPU.
    let work = std::thread::spawn(|| {
        let end = std::time::Instant::now() + 2 * MEASUREMENT;
        while std::time::Instant::now() < end {}
    });
    let processes = ask(Subject::Processes).processes;
    work.join().unwrap();
    let own = processes.iter().find(|process| process.pid == me).unwrap();
    assert!(own.cpu_permille > 0 && own.memory > 0 && own.threads > 1, "{own:?}");
    assert!(own.command.contains("muster_machine"), "{own:?}");
    assert!(processes.iter().any(|process| process.pid == 1));
}

#[test]
fn memory_and_cpus_add_up() {
    let memory = ask(Subject::Memory).memory.unwrap();
    assert!(memory.available <= memory.total && memory.free <= memory.total, "{memory:?}");
    assert!(memory.total > 1 << 24, "in bytes: {memory:?}");
    let cpu = ask(Subject::Cpu).cpu.unwrap();
    assert!(cpu.usage.len() > 1 && cpu.load_permille.len() == 3 && cpu.uptime_ms > 0, "{cpu:?}");
    for usage in &cpu.usage {
        assert!(usage.user + usage.system + usage.io_wait + usage.stolen <= 1000, "{usage:?}");
    }
}

#[test]
fn the_root_has_a_size_and_proc_has_none() {
    let file_systems = ask(Subject::FileSystems).file_systems;
    let at = |path: &str| file_systems.iter().rfind(|mount| mount.mount_point == path).unwrap();
    assert!(at("/").size > 0 && at("/").used <= at("/").size, "{:?}", at("/"));
    assert_eq!((at("/proc").size, at("/proc").r#type.as_str()), (0, "proc"));
    for disk in ask(Subject::Disks).disks {
        assert!(disk.size > 0 && !disk.name.is_empty(), "{disk:?}");
    }
}

#[test]
fn the_loopback_interface_has_its_address() {
    let interfaces = ask(Subject::Interfaces).interfaces;
    let loopback = interfaces.iter().find(|interface| interface.name == "lo").unwrap();
    assert!(loopback.addresses.contains(&"127.0.0.1/8".to_owned()), "{loopback:?}");
    assert!(loopback.mtu > 0 && loopback.hardware_address.is_empty(), "{loopback:?}");
    let known = |name: &str| interfaces.iter().any(|interface| interface.name == name);
    for route in ask(Subject::Routes).routes {
        assert!(!route.destination.is_empty(), "{route:?}");
        assert!(route.interface.is_empty() || route.interface.split(',').all(known), "{route:?}");
    }
}

#[test]
fn an_open_socket_is_listed_with_its_process() {
    let (tcp, udp) = (TcpListener::bind("127.0.0.1:0"), UdpSocket::bind("127.0.0.1:0"));
    let (tcp, udp) = (tcp.unwrap(), udp.unwrap());
    let sockets = ask(Subject::Sockets).sockets;
    for (protocol, address) in
        [(Protocol::Tcp, tcp.local_addr()), (Protocol::Udp, udp.local_addr())]
    {
        let address = address.unwrap().to_string();
        let found =
            sockets.iter().find(|socket| socket.protocol() == protocol && socket.local == address);
        let found = found.unwrap();
        assert_eq!((found.pid, found.remote.as_str()), (std::process::id(), ""), "{found:?}");
        assert!(protocol == Protocol::Udp || found.state == "listen", "{found:?}");
    }
}

#[test]
fn the_clock_is_this_machines() {
    let clock = ask(Subject::Clock).clock.unwrap();
    assert!(muster_types::UnixMillis::from_millis(clock.time_ms).is_plausible(), "{clock:?}");
}

#[test]
fn an_unknown_subject_is_refused() {
    let unknown = DescribeMachineRequest { subject: 99 };
    assert!(matches!(describe(&unknown), Err(DescribeError::UnknownSubject)));
}

#[test]
fn the_usage_has_counters_that_grow() {
    let (before, now) = (usage().unwrap(), usage().unwrap());
    assert!(0 < before.busy_ticks && before.busy_ticks <= now.busy_ticks, "{before:?} {now:?}");
    assert!(now.busy_ticks <= now.total_ticks && now.memory_available > 0, "{now:?}");
}
