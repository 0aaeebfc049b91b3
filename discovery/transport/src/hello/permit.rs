//! The permit to found a cluster: its signature, and the rule by which an operator's context names founders. Pure.
//!
//! Machines without an identity cannot tell the first use of their file from a later one, nor a half of a partitioned
//! network from the whole. A context can, because it remembers whom it has named.

use std::collections::BTreeSet;

use muster_messages::hello;
use muster_pki::operator::{OperatorIdentity, OperatorSignature};
use muster_types::{NodeId, OperatorKey};
use serde::{Deserialize, Serialize};

/// Keeps the signature from being valid for another purpose.
const LABEL: &[u8] = b"muster bootstrap permit v1\0";

/// The machines that may found a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BootstrapPermit {
    pub founders: BTreeSet<NodeId>,
    /// A permit replaces one with a lower number.
    pub serial: i64,
    /// Machines that were members of a cluster before may found too.
    pub is_rebuild: bool,
}

/// Reason why a node does not accept a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PermitError {
    #[error("the permit to found a cluster is damaged, or is for another token")]
    Invalid,
    #[error(
        "only an admin in cluster.operators of the machine's node.yaml may permit a bootstrap; use the \
         context that `musterctl init` wrote with that file"
    )]
    NotAnAdmin,
}

/// Result of [`BootstrapPermit::name_founders`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Naming {
    /// The permit names enough of the machines already.
    Suffices,
    /// The permit names more machines now.
    Extended,
    /// There are too few machines.
    TooFew,
    /// More names could found a second cluster next to the machines that were named before.
    UsedUp,
}

impl BootstrapPermit {
    /// Names as few more of these machines, which reach each other, as a cluster of `expect` founders needs.
    ///
    /// Never names `2 * expect` in total. So any two sets of founders have a machine in common, which signs only one.
    pub fn name_founders(&mut self, machines: &[NodeId], expect: usize) -> Naming {
        let mut founders = self.founders.clone();
        let offered: BTreeSet<_> = machines.iter().copied().collect();
        if offered.len() < expect {
            return Naming::TooFew;
        }
        for machine in machines {
            if founders.intersection(&offered).count() < expect {
                founders.insert(*machine);
            }
        }
        if founders == self.founders {
            return Naming::Suffices;
        }
        if founders.len() >= 2 * expect {
            return Naming::UsedUp;
        }
        self.founders = founders;
        Naming::Extended
    }

    pub fn sign(&self, token_id: &str, admin: &OperatorIdentity) -> hello::Permit {
        let OperatorSignature { key, signature } = admin.sign(&self.message(token_id));
        let founders = self.founders.iter().map(|id| id.to_vec()).collect();
        hello::Permit { founders, serial: self.serial, is_rebuild: self.is_rebuild, key, signature }
    }

    /// Reads a permit that one of these admins has signed for this token.
    pub fn verify(
        wire: &hello::Permit,
        token_id: &str,
        admins: &[OperatorKey],
    ) -> Result<Self, PermitError> {
        let founders = wire.founders.iter().map(|id| NodeId::try_from(id.as_slice()));
        let founders = founders.collect::<Result<_, _>>().map_err(|_| PermitError::Invalid)?;
        let permit = Self { founders, serial: wire.serial, is_rebuild: wire.is_rebuild };
        let signature =
            OperatorSignature { key: wire.key.clone(), signature: wire.signature.clone() };
        let signer = signature.signer(&permit.message(token_id)).ok_or(PermitError::Invalid)?;
        if admins.contains(&signer) { Ok(permit) } else { Err(PermitError::NotAnAdmin) }
    }

    fn message(&self, token_id: &str) -> Vec<u8> {
        let serial = self.serial.to_be_bytes();
        let head = [LABEL, token_id.as_bytes(), &[0, self.is_rebuild.into()], &serial].concat();
        head.into_iter().chain(self.founders.iter().flat_map(|id| id.to_vec())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u8]) -> Vec<NodeId> {
        numbers.iter().map(|number| NodeId::from_bytes([*number; 32])).collect()
    }

    #[test]
    fn lost_machines_are_replaced_until_two_clusters_would_be_possible() {
        let mut permit = BootstrapPermit::default();
        for (machines, naming, named) in [
            (&[9, 1][..], Naming::TooFew, &[][..]),
            (&[9, 9, 9], Naming::TooFew, &[]),
            (&[9, 1, 2, 3, 4, 5, 6], Naming::Extended, &[1, 2, 9]),
            (&[4, 5, 1, 2, 9], Naming::Suffices, &[1, 2, 9]),
            (&[4, 5, 6], Naming::UsedUp, &[1, 2, 9]),
            (&[4, 5, 1, 2], Naming::Extended, &[1, 2, 4, 9]),
            (&[5, 6, 4], Naming::UsedUp, &[1, 2, 4, 9]),
            (&[5, 4, 9], Naming::Extended, &[1, 2, 4, 5, 9]),
            (&[6, 4, 9], Naming::UsedUp, &[1, 2, 4, 5, 9]),
        ] {
            assert_eq!(permit.name_founders(&ids(machines), 3), naming, "{machines:?}");
            assert_eq!(permit.founders, ids(named).into_iter().collect(), "{machines:?}");
        }
    }

    #[test]
    fn only_an_unchanged_permit_of_an_admin_for_this_token_counts() {
        let admin = OperatorIdentity::generate();
        let admins = [admin.public_key()];
        let founders = ids(&[1, 2, 3]).into_iter().collect();
        let permit = BootstrapPermit { founders, serial: 7, is_rebuild: false };
        let wire = permit.sign("token", &admin);
        assert_eq!(BootstrapPermit::verify(&wire, "token", &admins), Ok(permit.clone()));
        assert_eq!(BootstrapPermit::verify(&wire, "other", &admins), Err(PermitError::Invalid));
        let changes: [fn(&mut hello::Permit); 5] = [
            |wire| wire.founders.push(vec![4; 32]),
            |wire| wire.founders[0].clear(),
            |wire| wire.serial += 1,
            |wire| wire.is_rebuild = true,
            |wire| wire.key.clear(),
        ];
        for change in changes {
            let mut wire = wire.clone();
            change(&mut wire);
            assert_eq!(BootstrapPermit::verify(&wire, "token", &admins), Err(PermitError::Invalid));
        }
        let foreign = permit.sign("token", &OperatorIdentity::generate());
        assert_eq!(
            BootstrapPermit::verify(&foreign, "token", &admins),
            Err(PermitError::NotAnAdmin)
        );
    }
}
