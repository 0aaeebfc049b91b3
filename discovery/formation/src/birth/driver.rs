//! Performs the effects of the protocol: writes are durable before any message that depends on
//! them is returned.

use std::sync::Arc;

use muster_pki::identity::IdentityKey;
use muster_types::NodeId;
use tokio::task::spawn_blocking;

use super::config::BirthConfig;
use super::failpoint::FailPointHook;
use super::message::FounderMessage;
use super::record::{BirthCommitment, BirthRecord, SettlementValue};
use super::step::{BirthEffect, BirthEvent, BirthState};
use super::store::{BirthStore, BirthStoreError};

/// A message with its receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingMessage {
    pub to: NodeId,
    pub message: FounderMessage,
}

/// The protocol of one node, with its record file.
#[derive(Debug)]
pub struct BirthDriver {
    config: BirthConfig,
    identity: Arc<IdentityKey>,
    state: BirthState,
    store: BirthStore,
    hook: FailPointHook,
}

impl BirthDriver {
    /// Restores the state from the store.
    pub fn new(
        config: BirthConfig,
        identity: Arc<IdentityKey>,
        store: BirthStore,
        hook: FailPointHook,
    ) -> Result<Self, BirthStoreError> {
        let state = BirthState::restored(store.read()?);
        Ok(Self { config, identity, state, store, hook })
    }

    pub fn record(&self) -> &BirthRecord {
        self.state.record()
    }

    pub fn config(&self) -> &BirthConfig {
        &self.config
    }

    /// Handles one event and returns the messages to send, all backed by durable writes.
    ///
    /// # Errors
    /// When a write failed. The content of the disk is then unknown: drop the driver and stop the
    /// node.
    pub async fn handle(
        &mut self,
        event: BirthEvent,
    ) -> Result<Vec<OutgoingMessage>, BirthStoreError> {
        let effects = self.state.step(&self.config, &*self.identity, event);
        let mut outgoing = Vec::new();
        for effect in effects {
            match effect {
                BirthEffect::Persist(record) => self.persist(record).await?,
                BirthEffect::Send { to, message } => outgoing.push(OutgoingMessage { to, message }),
            }
        }
        Ok(outgoing)
    }

    async fn persist(&self, record: BirthRecord) -> Result<(), BirthStoreError> {
        let stage = stage(&record);
        self.hook.hit(&format!("birth.persist.{stage}.before"));
        let store = self.store.clone();
        let written = spawn_blocking(move || store.write(&record)).await;
        written.unwrap_or_else(|gone| std::panic::resume_unwind(gone.into_panic()))?;
        self.hook.hit(&format!("birth.persist.{stage}.after"));
        Ok(())
    }

    /// Hits the fail point before or after a message is sent.
    pub fn hit_fail_point(&self, message: &FounderMessage, when: &str) {
        self.hook.hit(&format!("birth.send.{}.{when}", kind(message)));
    }
}

/// Name of a record in fail points; `free` is an uncommitted one.
fn stage(record: &BirthRecord) -> &'static str {
    match &record.commitment {
        BirthCommitment::None => "free",
        BirthCommitment::Promised(promise) => {
            match promise.vote.as_ref().map(|vote| &vote.decision) {
                Some(SettlementValue::Born(_)) => "certified",
                Some(SettlementValue::Abandoned) => "abandoned",
                None if promise.ballot.round > 0 => "inquired",
                None => "promised",
            }
        }
        BirthCommitment::Born(_) => "born",
        BirthCommitment::Joined(_) => "joined",
    }
}

/// Name of a message in fail points.
fn kind(message: &FounderMessage) -> &'static str {
    match message {
        FounderMessage::Propose(_) => "propose",
        FounderMessage::Promise { .. } => "promise",
        FounderMessage::Refuse { .. } => "refuse",
        FounderMessage::Inquire { .. } => "inquire",
        FounderMessage::InquiryReply { .. } => "inquiry-reply",
        FounderMessage::Settle { .. } => "settle",
        FounderMessage::Vote { .. } => "vote",
        FounderMessage::Born(_) => "born",
        FounderMessage::Abandoned(_) => "abandoned",
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::birth::config::BirthQuorums;
    use crate::birth::proposal::Proposal;
    use crate::birth::testing::{draft, founders};

    fn driver(disk: &std::path::Path, hook: FailPointHook) -> (BirthDriver, Arc<Proposal>) {
        let mut identities = founders(3);
        let draft = draft(&identities);
        let identity = Arc::new(identities.remove(0));
        let config = BirthConfig {
            me: identity.node_id(),
            token_id: draft.token_id.clone(),
            expect: 3,
            config_digest: draft.config_digest,
            quorums: BirthQuorums::of,
        };
        let store = BirthStore::create(disk, identity.node_id()).unwrap();
        let driver = BirthDriver::new(config, identity, store, hook).unwrap();
        (driver, Arc::new(Proposal::new(draft).unwrap()))
    }

    #[tokio::test]
    async fn no_message_is_returned_before_the_record_is_on_disk() {
        let disk = tempfile::tempdir().unwrap();
        let hits = Arc::new(Mutex::new(Vec::new()));
        let passed = Arc::clone(&hits);
        let hook = FailPointHook::new(move |name| passed.lock().unwrap().push(name.to_owned()));
        let (mut driver, proposal) = driver(disk.path(), hook);
        let outgoing = driver.handle(BirthEvent::Propose(proposal)).await.unwrap();
        assert_eq!(outgoing.len(), 2);
        assert_eq!(driver.store.read().unwrap(), *driver.record());
        assert!(driver.record().promise().is_some());
        assert_eq!(
            *hits.lock().unwrap(),
            ["birth.persist.promised.before", "birth.persist.promised.after"]
        );
    }

    #[tokio::test]
    async fn no_message_is_returned_when_the_disk_fails() {
        let disk = tempfile::tempdir().unwrap();
        let (mut driver, proposal) = driver(disk.path(), FailPointHook::noop());
        disk.close().unwrap();
        let error = driver.handle(BirthEvent::Propose(proposal)).await.unwrap_err();
        assert!(matches!(error, BirthStoreError::Io { what: "write", .. }), "{error}");
    }
}
