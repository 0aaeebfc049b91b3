//! Datagrams outside foca's protocol: suspicions, their refutations, metadata, and members that are down.

use std::time::Instant;

use foca::Member;

use super::{GossipEffect, GossipEngine};
use crate::identity::MemberIdentity;
use crate::roster::MemberIndex;
use crate::wire::{self, ControlMessage, DatagramHeader};

impl GossipEngine {
    pub(super) fn on_control(
        &mut self,
        now: Instant,
        index: MemberIndex,
        preamble: &DatagramHeader,
        control: ControlMessage,
    ) {
        let sender = MemberIdentity { index, run_number: preamble.run_number };
        let lives = Member::new(sender, preamble.incarnation, foca::State::Alive);
        self.call_foca(now, |foca, out| foca.apply_many(std::iter::once(lives), true, out));
        self.refute_stale(index, preamble);
        match control {
            ControlMessage::Suspect { incarnation } => {
                let me = *self.foca.identity();
                if preamble.to_run_number == me.run_number {
                    if incarnation >= self.incarnation {
                        let suspected = Member::new(me, incarnation, foca::State::Suspect);
                        let suspected = std::iter::once(suspected);
                        self.call_foca(now, |foca, out| foca.apply_many(suspected, true, out));
                    }
                    self.send_control(index, &ControlMessage::Refute);
                }
            }
            ControlMessage::Refute => {}
            ControlMessage::DownMembers(down) => self.on_down_members(&down),
            ControlMessage::RequestMeta => self.send_meta(index),
            ControlMessage::Meta(meta) => {
                self.changed |= self.metadata.store(now, index, preamble, meta);
            }
        }
    }

    pub(super) fn send_control(&mut self, index: MemberIndex, control: &ControlMessage) {
        let to_run_number = self.known(index).map_or(0, |id| id.run_number);
        self.send_control_to(MemberIdentity { index, run_number: to_run_number }, control);
    }

    pub(super) fn send_control_to(&mut self, to: MemberIdentity, control: &ControlMessage) {
        let Some(receiver) = self.roster.node(to.index) else { return };
        let preamble = DatagramHeader {
            run_number: self.run_number(),
            incarnation: self.incarnation,
            to_run_number: to.run_number,
            meta_version: self.metadata.version(),
        };
        let datagram = wire::encode(&preamble, control);
        self.effects.push(GossipEffect::Send { to: receiver, datagram, is_optional: false });
    }
}
