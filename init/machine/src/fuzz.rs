//! Fuzz targets for what the kernel says about this machine: other machines and programs decide parts of
//! it. See `muster_fuzz`.

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::UnixMillis;

use crate::kernel_log::parse;
use crate::netlink::read_datagram;

#[test]
fn kernel_message() {
    let seeds =
        [b"6,339,5140900,-;NET: \\xc3\\xa4\n SUBSYSTEM=net\n".to_vec(), b"0,0,0,-;".to_vec()];
    target("kernel_message").seeds(seeds).run(|bytes| match parse(bytes, UnixMillis::default()) {
        Some(message) => {
            assert!(message.severity < 8 && message.text.len() <= 3 * bytes.len());
            FuzzVerdict::Accepted
        }
        None => refused("no record of the kernel's log"),
    });
}

#[test]
fn netlink_reply() {
    // The end of a list: length, type, flags, sequence, port, and the error code 0.
    let done = [20, 0, 0, 0, 3, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    target("netlink_reply").seed(done).run(|bytes| match read_datagram(bytes, &mut Vec::new()) {
        Ok(_) => FuzzVerdict::Accepted,
        Err(error) => refused(error),
    });
}
