//! The context's side of a bootstrap: names founders among the machines that offer themselves.

use std::time::Duration;

use muster_messages::hello::{FoundingOffer, Peer};
use muster_pki::identity::node_id;
use muster_transport::hello::permit::{BootstrapPermit, Naming};
use muster_types::{NodeId, PublicKey, UnixMillis};

/// Time after a permit in which no machine is replaced. Its founders may be slow, or out of sight for a moment.
const PATIENCE: Duration = Duration::from_secs(10);

/// Reason why waiting does not lead to a bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PermitObstacle {
    #[error("this context is a backup or a copy, or has met a cluster before")]
    NoRight,
    #[error("a machine is or was a member of the cluster")]
    WasMember,
    #[error(
        "the machines that this context has permitted do not answer, and may have founded the cluster"
    )]
    UsedUp,
}

/// Returns the names of the machines that it has added to the permit. Pure.
pub(super) fn extend(
    permit: Option<&mut BootstrapPermit>,
    offers: &[FoundingOffer],
    now: UnixMillis,
) -> Result<Vec<String>, PermitObstacle> {
    let is_rebuild = permit.as_ref().is_some_and(|permit| permit.is_rebuild);
    if !is_rebuild && offers.iter().all(|offer| !offer.needs_permit) {
        return Ok(Vec::new());
    }
    let permit = permit.ok_or(PermitObstacle::NoRight)?;
    if !is_rebuild && offers.iter().any(|offer| offer.was_member) {
        return Err(PermitObstacle::WasMember);
    }
    let is_recent = now.abs_diff(UnixMillis::from_millis(permit.serial)) < PATIENCE;
    let machines =
        |offer: &FoundingOffer| -> Vec<_> { offer.candidates.iter().filter_map(id).collect() };
    let named = |offer: &&FoundingOffer| {
        machines(offer).iter().filter(|id| permit.founders.contains(id)).count()
    };
    let complete = offers.iter().filter(|offer| machines(offer).len() >= offer.expect as usize);
    let Some(offer) =
        complete.max_by_key(named).filter(|_| permit.founders.is_empty() || !is_recent)
    else {
        return Ok(Vec::new());
    };
    let before = permit.founders.clone();
    match permit.name_founders(&machines(offer), offer.expect as usize) {
        Naming::Suffices | Naming::TooFew => return Ok(Vec::new()),
        Naming::UsedUp => return Err(PermitObstacle::UsedUp),
        Naming::Extended => renew(permit, now),
    }
    let is_new = |peer: &&Peer| {
        id(peer).is_some_and(|id| permit.founders.contains(&id) && !before.contains(&id))
    };
    Ok(offer.candidates.iter().filter(is_new).map(|peer| peer.name.clone()).collect())
}

/// Makes a changed permit replace the earlier ones, also those of another context.
pub(crate) fn renew(permit: &mut BootstrapPermit, now: UnixMillis) {
    permit.serial = now.as_millis().max(permit.serial.saturating_add(1));
}

fn id(peer: &Peer) -> Option<NodeId> {
    Some(node_id(&PublicKey::try_from(peer.public_key.as_slice()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(machines: &[u8]) -> FoundingOffer {
        let peer =
            |n: &u8| Peer { public_key: vec![*n; 32], name: format!("m{n}"), ..Peer::default() };
        let candidates = machines.iter().map(peer).collect();
        FoundingOffer { expect: 3, candidates, needs_permit: true, was_member: false }
    }

    fn at(seconds: i64) -> UnixMillis {
        UnixMillis::from_millis(1_000_000 + seconds * 1000)
    }

    #[test]
    fn one_side_of_a_partition_is_named_and_a_lost_machine_is_replaced_after_a_while() {
        let mut permit = BootstrapPermit::default();
        let mut see = |sides: &[&[u8]], seconds| {
            let offers: Vec<_> = sides.iter().map(|side| offer(side)).collect();
            extend(Some(&mut permit), &offers, at(seconds)).map(|names| names.join(","))
        };
        assert_eq!(see(&[&[1, 2]], 0).unwrap(), "");
        assert_eq!(see(&[&[1, 2, 3, 4], &[5, 6]], 0).unwrap(), "m1,m2,m3");
        assert_eq!(see(&[&[1, 2, 4]], 9).unwrap(), "");
        assert_eq!(see(&[&[1, 2, 3], &[4, 5, 6]], 10).unwrap(), "");
        assert_eq!(see(&[&[4, 5, 6]], 10), Err(PermitObstacle::UsedUp));
        assert_eq!(see(&[&[1, 2, 4], &[5, 6, 7]], 10).unwrap(), "m4");
    }

    #[test]
    fn only_a_rebuild_names_machines_that_need_no_permit_or_were_members() {
        let content = FoundingOffer { needs_permit: false, ..offer(&[1, 2, 3]) };
        let former = FoundingOffer { was_member: true, ..offer(&[1, 2, 3]) };
        assert_eq!(extend(None, &[offer(&[1, 2, 3])], at(0)), Err(PermitObstacle::NoRight));
        for (offer, expected) in
            [(content, Ok(Vec::new())), (former, Err(PermitObstacle::WasMember))]
        {
            let (mut permit, offers) = (BootstrapPermit::default(), [offer]);
            assert_eq!(extend(Some(&mut permit), &offers, at(0)), expected);
            assert!(permit.founders.is_empty());
            permit.is_rebuild = true;
            assert_eq!(extend(Some(&mut permit), &offers, at(0)).unwrap().len(), 3);
        }
    }
}
