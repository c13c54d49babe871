//! Share sessions: the partitions that a member fetches from this broker, and the order of its requests (KIP-932).
//!
//! A session belongs to the shard of the connection that opened it, and ends with that connection. Only its
//! principal can continue, replace or close it. Their memory has a [fair limit](corelog_base::fair_limit). Their number is
//! configured and so has no reserve: the largest holder loses a session instead. Its member keeps its locks.
//!
//! A partition is *idle* while the session waits for it on its owner. A fetch visits only the others, which are *active*.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, Micros, Principal, RequestId};
use corelog_wire::api::share_fetch::{CLOSE_EPOCH, OPEN_EPOCH};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::ShareMember;

/// Estimated memory of a session, without its group id and partitions.
const SESSION_BYTES: usize = 1_280;
/// Estimated memory of a partition in a session, with its wait.
const PARTITION_BYTES: usize = 100;
/// A session that fetches visits even its idle partitions this often, which keeps them loaded.
const VISIT_INTERVAL: Micros = Micros::from_secs(60);

/// A topic id and partition index.
pub type TopicPartition = (TopicId, i32);

/// The session fields of a request.
#[derive(Debug)]
pub struct SessionRequest<'a> {
    /// The group id.
    pub group: &'a str,
    /// The member id.
    pub member: &'a str,
    /// The connection of the request.
    pub connection: ConnectionId,
    /// The authenticated sender.
    pub principal: &'a Principal,
    /// The share session epoch: 0 opens a session, and -1 closes it.
    pub epoch: i32,
    /// The partitions to add to the session.
    pub added: &'a [TopicPartition],
    /// The partitions to remove from the session.
    pub forgotten: &'a [TopicPartition],
}

#[derive(Debug)]
struct Session {
    holder: Arc<ShareMember>,
    next_epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    active: BTreeSet<TopicPartition>,
    /// The request that is acquiring records.
    fetch: Option<RequestId>,
    /// The connection and metadata offset with which the idle partitions were authorized and located.
    view: Option<(ConnectionId, u64)>,
    visit_all_at: Instant,
}

/// The part of a session that a fetch starts with.
#[derive(Debug, Default)]
pub struct FetchedPartitions {
    /// The active partitions, sorted.
    pub active: Vec<TopicPartition>,
    /// The number of idle partitions.
    pub idle_count: usize,
    /// The topics of both.
    pub topics: Vec<TopicId>,
}

impl Session {
    fn memory(&self) -> usize {
        session_bytes(&self.holder.group, self.partitions.len())
    }
}

fn session_bytes(group: &str, partitions: usize) -> usize {
    SESSION_BYTES + group.len() + partitions * PARTITION_BYTES
}

/// The share sessions of one shard.
#[derive(Debug, Default)]
pub struct ShareSessions {
    /// By member id. The same id may be used in several groups.
    sessions: BTreeMap<Arc<str>, Vec<Session>>,
    /// The number of sessions.
    count: usize,
    /// Estimated bytes of all sessions.
    memory: Ledger<Principal>,
    /// Sessions whose waits must be ended.
    unwatched: Vec<Arc<ShareMember>>,
}

impl ShareSessions {
    /// Opens, continues or closes a session. Returns its member.
    ///
    /// # Errors
    /// Kafka's code for a missing session, a wrong epoch, or exceeding `sessions_max` or `bytes_max`. Nothing is changed.
    pub fn update(
        &mut self,
        request: &SessionRequest<'_>,
        sessions_max: usize,
        bytes_max: usize,
    ) -> Result<Arc<ShareMember>, ErrorCode> {
        let SessionRequest { group, member, connection, principal, epoch, added, forgotten } = *request;
        let known = self.sessions.get(member).and_then(|all| all.iter().find(|it| *it.holder.group == *group));
        Self::check_epoch(request, known)?;

        if epoch != CLOSE_EPOCH {
            let size = match known {
                Some(known) if epoch != OPEN_EPOCH => {
                    known.partitions.len() + added.iter().filter(|it| !known.partitions.contains(it)).count()
                }
                Some(_) | None => added.len(),
            };
            let held = known.map_or(0, Session::memory);
            let demand = if known.is_some() { Demand::Ongoing } else { Demand::New };
            let fits = size <= limits::REQUEST_ENTRIES_MAX
                && session_bytes(group, size) <= held + self.memory.room(bytes_max, principal, held, demand);
            let needs_slot = known.is_none() && self.count >= sessions_max;
            if !fits || (needs_slot && !self.evict_for(request)) {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
        }

        if epoch == OPEN_EPOCH || epoch == CLOSE_EPOCH {
            let closed = self.remove(|holder| *holder.member == *member && *holder.group == *group).pop();
            if epoch == CLOSE_EPOCH
                && let Some(holder) = closed
            {
                return Ok(holder);
            }

            let holder = Arc::new(ShareMember {
                group: group.into(),
                member: member.into(),
                principal: principal.clone(),
                connection,
            });
            let of_member = self.sessions.entry(Arc::clone(&holder.member)).or_default();
            of_member.push(Session {
                holder,
                next_epoch: OPEN_EPOCH,
                partitions: BTreeSet::new(),
                active: BTreeSet::new(),
                fetch: None,
                view: None,
                visit_all_at: Instant::ZERO,
            });
            self.count += 1;
            self.memory.resize(principal, 0, session_bytes(group, 0));
        }

        let session =
            self.sessions.get_mut(member).and_then(|all| all.iter_mut().find(|it| *it.holder.group == *group));
        let session = session.expect("found or opened above");
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);

        let before = session.memory();
        session.partitions.extend(added);
        session.active.extend(added);
        let mut has_shrunk = false;
        for partition in forgotten {
            has_shrunk |= session.partitions.remove(partition);
            session.active.remove(partition);
        }

        // Assignments rarely change, so all waits start over.
        if has_shrunk {
            session.fetch = None;
            session.view = None;
            self.unwatched.push(Arc::clone(&session.holder));
        }
        self.memory.resize(principal, before, session.memory());
        Ok(Arc::clone(&session.holder))
    }

    /// Makes `id` the fetch of a session, in place of any other. A closed session has no partitions.
    ///
    /// All partitions become active if `metadata_offset` is `None` or differs from that of the previous fetch.
    pub fn begin_fetch(
        &mut self,
        now: Instant,
        holder: &Arc<ShareMember>,
        id: RequestId,
        metadata_offset: Option<u64>,
    ) -> FetchedPartitions {
        let Some(session) = self.find(holder) else { return FetchedPartitions::default() };
        let view = metadata_offset.map(|offset| (id.connection, offset));
        if view.is_none() || view != session.view || now >= session.visit_all_at {
            session.active.clone_from(&session.partitions);
            session.view = view;
            session.visit_all_at = now + VISIT_INTERVAL;
        }
        session.fetch = Some(id);

        let mut topics = Vec::new();
        let mut next = session.partitions.first();
        while let Some(&(topic, _)) = next {
            topics.push(topic);
            next = session.partitions.range((Bound::Excluded((topic, i32::MAX)), Bound::Unbounded)).next();
        }
        let idle_count = session.partitions.len() - session.active.len();
        FetchedPartitions { active: session.active.iter().copied().collect(), idle_count, topics }
    }

    /// Returns the active partitions of a session, unless `id` is no longer its fetch.
    pub fn active_mut(&mut self, holder: &Arc<ShareMember>, id: RequestId) -> Option<&mut BTreeSet<TopicPartition>> {
        self.find(holder).filter(|session| session.fetch == Some(id)).map(|session| &mut session.active)
    }

    /// Records that the request `id` acquires no more records.
    pub fn end_fetch(&mut self, holder: &Arc<ShareMember>, id: RequestId) {
        if let Some(session) = self.find(holder) {
            session.fetch.take_if(|fetch| *fetch == id);
        }
    }

    /// Activates a partition after a [`super::Reply::Wake`]. Returns the fetch that must visit or decline it, if there is one.
    pub fn handle_wake(&mut self, holder: &Arc<ShareMember>, partition: TopicPartition) -> Option<RequestId> {
        let session = self.find(holder).filter(|session| session.partitions.contains(&partition))?;
        session.active.insert(partition);
        session.fetch
    }

    /// Returns a session for which every shard needs a [`super::Request::Unwatch`], before any further request.
    pub fn poll_unwatched(&mut self) -> Option<Arc<ShareMember>> {
        self.unwatched.pop()
    }

    fn find(&mut self, holder: &Arc<ShareMember>) -> Option<&mut Session> {
        self.sessions.get_mut(&holder.member)?.iter_mut().find(|session| Arc::ptr_eq(&session.holder, holder))
    }

    /// Checks that a request may open a session, or may use the member's `known` one.
    fn check_epoch(request: &SessionRequest<'_>, known: Option<&Session>) -> Result<(), ErrorCode> {
        let Some(known) = known else {
            return match request.epoch {
                OPEN_EPOCH => Ok(()),
                _ => Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            };
        };

        if known.holder.principal != *request.principal {
            return Err(ErrorCode::SHARE_SESSION_NOT_FOUND);
        }
        if ![OPEN_EPOCH, CLOSE_EPOCH, known.next_epoch].contains(&request.epoch) {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        Ok(())
    }

    /// Ends a session of the principal that has the most, or else of the sender's own largest group. Returns false if the
    /// sender would then have more than that holder.
    fn evict_for(&mut self, request: &SessionRequest<'_>) -> bool {
        let all = self.sessions.values().flatten().map(|session| &session.holder);
        let own = all.clone().filter(|holder| holder.principal == *request.principal);
        let victim = of_larger_holder(all, request.principal, |it| &it.principal)
            .or_else(|| of_larger_holder(own, request.group, |it| &*it.group));
        let Some(victim) = victim else { return false };
        self.remove(|holder| *holder == *victim);
        true
    }

    /// Ends the sessions whose holder matches, and returns the holders.
    pub fn remove(&mut self, matches: impl Fn(&ShareMember) -> bool) -> Vec<Arc<ShareMember>> {
        let mut removed = Vec::new();
        self.sessions.retain(|_, sessions| {
            for session in sessions.extract_if(.., |session| matches(&session.holder)) {
                self.count -= 1;
                self.memory.resize(&session.holder.principal, session.memory(), 0);
                self.unwatched.push(Arc::clone(&session.holder));
                removed.push(session.holder);
            }
            !sessions.is_empty()
        });
        removed
    }

    /// Returns the number of sessions.
    #[inline]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no sessions.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// Returns a member with the most frequent `key`, if that has at least two members more than `own`.
fn of_larger_holder<'a, K: Ord + ?Sized>(
    mut members: impl Iterator<Item = &'a Arc<ShareMember>> + Clone,
    own: &'a K,
    key: fn(&ShareMember) -> &K,
) -> Option<Arc<ShareMember>> {
    let mut counts = Ledger::default();
    for member in members.clone() {
        counts.resize(&key(member), 0, 1);
    }

    let (largest, count) = counts.largest()?;
    if count < counts.held(&own) + 2 {
        return None;
    }
    members.find(|member| key(member) == *largest).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a session can be opened, if there may be four with 100 KB.
    fn open(sessions: &mut ShareSessions, user: &str, group: &str, member: &str, partitions: i32) -> bool {
        let added: Vec<_> = (0..partitions).map(|index| (TopicId::ZERO, index)).collect();
        let principal = &Principal::User(user.into());
        let connection = ConnectionId(1);
        let request = SessionRequest { group, member, connection, principal, epoch: 0, added: &added, forgotten: &[] };
        let result = sessions.update(&request, 4, 100_000);
        result.inspect_err(|error| assert_eq!(*error, ErrorCode::SHARE_SESSION_LIMIT_REACHED)).is_ok()
    }

    #[test]
    fn large_sessions_do_not_lock_out_small_ones() {
        let mut sessions = ShareSessions::default();
        assert_eq!(["a", "b", "c"].map(|member| open(&mut sessions, "u", "g", member, 487)), [true, true, false]);
        assert!(!open(&mut sessions, "u", &"g".repeat(30_000), "long", 1));
        assert!(open(&mut sessions, "u", "g", "small", 10));

        sessions.remove(|_| true);
        assert_eq!(sessions.memory.total(), 0);
    }

    #[test]
    fn holder_of_most_sessions_gives_way() {
        for (user, group) in [("other", "g"), ("u", "other")] {
            let mut sessions = ShareSessions::default();
            let opened = ["a", "b", "c", "d", "e"].map(|member| open(&mut sessions, "u", "g", member, 1));
            assert_eq!(opened, [true, true, true, true, false]);

            assert_eq!(["x", "y", "z"].map(|member| open(&mut sessions, user, group, member, 1)), [true, true, false]);
            assert!(!open(&mut sessions, "u", "g", "e", 1));
            assert_eq!(sessions.len(), 4);
        }
    }
}
