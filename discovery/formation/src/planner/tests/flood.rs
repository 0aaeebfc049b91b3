//! A neighbour that announces silent addresses faster than their dials fail.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::{Scenario, address};
use crate::planner::{GREET_INTERVAL, MAX_DIALLED_ADDRESSES};

/// The bug: each free place went to the lowest address, so a real one was never dialled.
#[test]
fn a_lasting_hint_gets_its_turn_among_made_up_ones() {
    let Scenario { mut planner, start, .. } = Scenario::of(0, 3);
    let mut dials: VecDeque<SocketAddr> = VecDeque::new();
    for round in 0..12_u8 {
        let now = start + GREET_INTERVAL * u32::from(round);
        // Eight rounds fill the table.
        let real = (round >= 8).then(|| address(1));
        if real.is_some() {
            for silent in dials.drain(..8) {
                planner.on_dial_failed(silent, "no answer".to_owned(), now);
            }
        }
        let made_up = (1..=64_u8).map(|n| SocketAddr::from(([10, 0, round, n], 50_000)));
        planner.on_hints(&made_up.chain(real).collect(), now);
        dials.extend(planner.take_due(now));
        assert!(dials.len() <= MAX_DIALLED_ADDRESSES / 2);
        assert!(planner.waiting_hints.len() <= 65);
    }
    assert!(dials.contains(&address(1)), "the real address was never dialled");
}
