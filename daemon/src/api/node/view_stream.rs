//! View streams of members. A view grows with the number of members, and each join changes the view
//! of every watcher. Therefore one cached view serves all watchers of this node, and it is not
//! updated too often. After its first view, a watcher gets only the members that have changed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use muster_messages::node::{ClusterView, ReportRequest};
use muster_types::address::address_strings;
use muster_types::{LogIndex, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::view_history::ViewHistory;
use crate::process::throttle;
use crate::raft::RaftGroup;
use muster_state::{ClusterState, Member, view};

/// Time without a leader after which a node sends its watchers to another one. Also the interval of that check.
const MAX_LEADERLESS: Duration = Duration::from_secs(5);

/// Longest time before the first check. While no node has a leader, each change costs a whole view.
const MAX_FIRST_DELAY: Duration = Duration::from_mins(1);

/// Ends the views with `FAILED_PRECONDITION` once this node has lost its group: they would miss every removal.
pub(super) fn while_in_group(
    group: RaftGroup,
    views: impl Stream<Item = Result<ClusterView, Status>>,
) -> impl Stream<Item = Result<ClusterView, Status>> {
    let lost = async move {
        sleep(group.leaderless_for().min(MAX_FIRST_DELAY)).await;
        while group.leaderless_for() < MAX_LEADERLESS {
            sleep(MAX_LEADERLESS).await;
        }
    };
    views
        .take_until(lost)
        .chain(stream::iter([Err(Status::failed_precondition("this node has no leader"))]))
}

/// Cache of the newest view, shared by all watchers.
#[derive(Debug, Default)]
pub(super) struct ViewCache(Mutex<CacheEntry>);

#[derive(Debug, Default)]
struct CacheEntry {
    /// View with index 0, so that only a change of content replaces it.
    view: Arc<ClusterView>,
    history: Arc<ViewHistory>,
    /// Index of the state that the view was last built from.
    index: LogIndex,
    /// Number of removed nodes in that state.
    removed: usize,
    /// Earliest time of the next update. `None` before the first one.
    next_update: Option<Instant>,
}

/// The cached view, and the time of its next update.
struct CachedView {
    view: Arc<ClusterView>,
    history: Arc<ViewHistory>,
    /// Index of the newest state that is known to have this view.
    index: LogIndex,
    /// Time of the next update. `None` if the view is up to date.
    next_update: Option<Instant>,
}

impl ViewCache {
    /// Returns the view of a state, or an older one if the next update is not due. Returns the same
    /// `Arc` while the content is unchanged. A new watcher (`is_first`) gets the newest view, since
    /// it may have joined just now. A removal is shown at once.
    fn get(&self, state: &ClusterState, is_first: bool) -> CachedView {
        let now = Instant::now();
        let removed = state.removed().len();
        let mut entry = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_stale = state.index() > entry.index;
        let is_urgent = is_first || removed != entry.removed;
        let next_update =
            entry.next_update.filter(|next_update| is_stale && !is_urgent && now < *next_update);
        if is_stale && next_update.is_none() {
            let view = ClusterView { index: 0, ..view::cluster_view(state) };
            entry.next_update = Some(now + throttle::delay(view.members.len()));
            (entry.index, entry.removed) = (state.index(), removed);
            if view != *entry.view {
                let before = Arc::clone(&entry.view);
                Arc::make_mut(&mut entry.history).record(state.index(), &before, &view);
                entry.view = Arc::new(view);
            }
        }
        let (view, history) = (Arc::clone(&entry.view), Arc::clone(&entry.history));
        CachedView { view, history, index: entry.index, next_update }
    }
}

/// One watcher of the view.
#[derive(Debug)]
pub(super) struct Watcher {
    states: watch::Receiver<Arc<ClusterState>>,
    cache: Arc<ViewCache>,
    /// The last view that was returned, and its index.
    last: Option<(Arc<ClusterView>, LogIndex)>,
    /// Number of removed nodes when the last view was returned.
    removed: usize,
    /// Earliest time of the next view, unless a node is removed. The cache's own delay is not enough:
    /// each new watcher updates the cache.
    not_before: Instant,
    /// The member that watches, and its entry in the last view that was returned.
    member: Option<NodeId>,
    record: Option<Member>,
}

/// Returns true if two entries agree in all that a worker reports. It runs for each watcher at each change of the state.
fn has_same_report(one: &Member, other: &Member) -> bool {
    (&one.addresses, &one.version, one.config_version, &one.releases)
        == (&other.addresses, &other.version, other.config_version, &other.releases)
}

fn recorded_report(member: &Member) -> ReportRequest {
    ReportRequest {
        addresses: address_strings(&member.addresses),
        version: member.version.to_string(),
        releases: member.releases.iter().map(|release| release.as_bytes().to_vec()).collect(),
        config_version: member.config_version.0,
        ..ReportRequest::default()
    }
}

impl Watcher {
    pub(super) fn new(states: watch::Receiver<Arc<ClusterState>>, cache: Arc<ViewCache>) -> Self {
        let not_before = Instant::now();
        Self { states, cache, last: None, removed: 0, not_before, member: None, record: None }
    }

    /// Adds the cluster's record of this member to the views. Only that member hears of a change of it.
    pub(super) fn of(self, member: NodeId) -> Self {
        Self { member: Some(member), ..self }
    }

    /// Returns the first view of a founded cluster, then each view that differs from the last. A
    /// change after an idle time is returned at once; see [`throttle`]. `None` when the state has
    /// ended.
    pub(super) async fn next(&mut self) -> Option<ClusterView> {
        loop {
            let state = Arc::clone(&self.states.borrow_and_update());
            let (now, removed) = (Instant::now(), state.removed().len());
            let next_update = if now < self.not_before && removed == self.removed {
                Some(self.not_before)
            } else {
                let CachedView { view, history, index, next_update } =
                    self.cache.get(&state, self.last.is_none());
                let is_known = self.last.as_ref().is_some_and(|(last, _)| Arc::ptr_eq(last, &view));
                let record = self.member.and_then(|member| state.member(&member));
                let is_same = |(now, sent)| has_same_report(now, sent);
                let knows_record = record.zip(self.record.as_ref()).is_none_or(is_same);
                if !(is_known && knows_record || view.cluster_id.is_empty()) {
                    self.record = record.cloned();
                    let last = self.last.replace((Arc::clone(&view), index));
                    self.removed = removed;
                    self.not_before = now + throttle::view_delay(view.members.len());
                    let delta = last.and_then(|(_, index)| history.delta_after(index));
                    let view = delta.unwrap_or_else(|| ClusterView::clone(&view));
                    let own_record = record.map(recorded_report);
                    return Some(ClusterView { index: index.0, own_record, ..view });
                }
                next_update
            };
            match next_update {
                None => self.states.changed().await.ok()?,
                Some(next_update) => tokio::select! {
                    biased;
                    changed = self.states.changed() => changed.ok()?,
                    () = sleep_until(next_update) => {}
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use muster_types::Role;

    use super::*;
    use muster_state::Command;
    use muster_state::command::{RecordAudit, RemoveMember};
    use muster_state::fixtures::{ADMIN, TestReplica, admit, by, id, remove};

    fn audit() -> Command {
        Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: None,
            action: "look".to_owned(),
            subject: "it".to_owned(),
            outcome: "ok".to_owned(),
            address: None,
            is_denial: false,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_member_itself_gets_a_view_when_its_record_changes() {
        let mut replica = TestReplica::founded(3);
        replica.done(Command::Admit(admit(4, Role::Worker)));
        let (states, seen) = watch::channel(Arc::new(replica.state.clone()));
        let cache = Arc::new(ViewCache::default());
        let [mut own, mut other] =
            [4, 1].map(|number| Watcher::new(seen.clone(), Arc::clone(&cache)).of(id(number)));
        own.next().await.unwrap();
        other.next().await.unwrap();
        replica.done(Command::Report(muster_state::command::MemberReport {
            node: id(4),
            addresses: replica.state.member(&id(4)).unwrap().addresses.clone(),
            version: "9.9.9".into(),
            feature_level: None,
            config_version: muster_types::ConfigVersion::FIRST,
            etcd: None,
            checkpoint: None,
            releases: std::collections::BTreeSet::new(),
        }));
        states.send_replace(Arc::new(replica.state.clone()));
        tokio::time::advance(throttle::MAX_DELAY).await;
        let view = own.next().await.unwrap();
        assert!(view.is_delta && view.members.is_empty());
        assert_eq!(view.own_record.unwrap().version, "9.9.9");
        assert!(other.next().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn many_joins_at_once_make_few_views_and_a_single_join_is_sent_at_once() {
        let mut replica = TestReplica::founded(3);
        let (states, seen) = watch::channel(Arc::new(replica.state.clone()));
        let cache = Arc::new(ViewCache::default());
        let mut watcher = Watcher::new(seen.clone(), Arc::clone(&cache));
        assert_eq!(watcher.next().await.unwrap().members.len(), 3);
        let mut views = 0;
        for number in 4..104 {
            replica.done(Command::Admit(admit(number, Role::Worker)));
            states.send_replace(Arc::new(replica.state.clone()));
            if watcher.next().now_or_never().is_some() {
                views += 1;
            }
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert!((2..20).contains(&views), "{views}");
        tokio::time::advance(throttle::MAX_DELAY).await;
        // Only the newest view is left to send.
        let last = watcher.next().now_or_never().flatten().unwrap();
        assert_eq!(last.index, replica.index.0);
        tokio::time::advance(throttle::MAX_DELAY).await;
        replica.done(Command::Admit(admit(104, Role::Worker)));
        states.send_replace(Arc::new(replica.state.clone()));
        let view = watcher.next().now_or_never().flatten().unwrap();
        assert_eq!((view.members.len(), view.index), (1, replica.index.0));
        // The next join is sent later, a new watcher sees it, and a removal is sent at once.
        replica.done(Command::Admit(admit(105, Role::Worker)));
        states.send_replace(Arc::new(replica.state.clone()));
        assert!(watcher.next().now_or_never().is_none());
        let mut late = Watcher::new(seen, cache);
        assert_eq!(late.next().await.unwrap().members.len(), 105);
        assert_eq!(watcher.next().await.unwrap().members.len(), 1);
        replica.done(Command::Remove(RemoveMember::new(id(105), by(ADMIN))));
        states.send_replace(Arc::new(replica.state.clone()));
        let view = watcher.next().now_or_never().flatten().unwrap();
        assert_eq!((view.members.len(), view.departed.len()), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn each_watcher_gets_the_changes_since_its_own_last_view() {
        let mut replica = TestReplica::founded(3);
        let (states, seen) = watch::channel(Arc::new(replica.state.clone()));
        let cache = Arc::new(ViewCache::default());
        let [mut fast, mut slow] = [(); 2].map(|()| Watcher::new(seen.clone(), Arc::clone(&cache)));
        let next = async |watcher: &mut Watcher| {
            let view = watcher.next().await.unwrap();
            (view.is_delta, view.members.len(), view.departed.len())
        };
        assert_eq!([next(&mut fast).await, next(&mut slow).await], [(false, 3, 0); 2]);
        let join = |number| (Command::Admit(admit(number, Role::Worker)), (true, 1, 0));
        for (command, expected) in [join(4), join(5), (remove(4), (true, 0, 1)), join(6)] {
            replica.done(command);
            states.send_replace(Arc::new(replica.state.clone()));
            assert_eq!(next(&mut fast).await, expected);
        }
        assert_eq!(next(&mut slow).await, (true, 2, 1));
    }

    /// The bug: the first view of each new worker was sent to all others too, without a delay.
    #[tokio::test(start_paused = true)]
    async fn new_watchers_cause_no_views_for_the_others_before_their_time() {
        let mut replica = TestReplica::founded(3);
        let (states, seen) = watch::channel(Arc::new(replica.state.clone()));
        let cache = Arc::new(ViewCache::default());
        let mut early = Watcher::new(seen.clone(), Arc::clone(&cache));
        early.next().await.unwrap();
        for number in 4..14 {
            replica.done(Command::Admit(admit(number, Role::Worker)));
            states.send_replace(Arc::new(replica.state.clone()));
            Watcher::new(seen.clone(), Arc::clone(&cache)).next().await.unwrap();
            assert!(early.next().now_or_never().is_none());
        }
        assert_eq!(early.next().await.unwrap().members.len(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_hidden_from_members_makes_no_view_but_a_new_watcher_gets_the_newest_index() {
        let mut replica = TestReplica::founded(1);
        let (states, seen) = watch::channel(Arc::new(replica.state.clone()));
        let cache = Arc::new(ViewCache::default());
        let mut early = Watcher::new(seen.clone(), Arc::clone(&cache));
        let first = early.next().await.unwrap();
        replica.done(audit());
        states.send_replace(Arc::new(replica.state.clone()));
        tokio::time::advance(throttle::MAX_DELAY).await;
        assert!(early.next().now_or_never().is_none());
        let late = Watcher::new(seen, cache).next().await.unwrap();
        assert_eq!(late, ClusterView { index: replica.index.0, ..first });
        drop(states);
        assert_eq!(early.next().await, None);
    }
}
