//! Share sessions: the partitions that a member fetches from this broker, and the order of its requests (KIP-932).
//!
//! A session belongs to the shard of the connection that opened it, and ends with that connection. Only its
//! principal can continue, replace or close it. If the sessions of a shard have too many partitions, the largest one is
//! dropped in favour of a smaller one. Its member keeps its locks and opens a new session.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{ConnectionId, Principal};
use corelog_wire::api::share_fetch::{CLOSE_EPOCH, OPEN_EPOCH};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::ShareMember;

/// A topic id and partition index.
pub type TopicPartition = (TopicId, i32);

/// The session fields of a request.
#[derive(Debug)]
pub struct SessionRequest<'a> {
    pub group: &'a str,
    pub member: &'a str,
    pub connection: ConnectionId,
    pub principal: &'a Principal,
    pub epoch: i32,
    pub added: &'a [TopicPartition],
    pub forgotten: &'a [TopicPartition],
}

#[derive(Debug)]
struct Session {
    holder: Arc<ShareMember>,
    next_epoch: i32,
    partitions: BTreeSet<TopicPartition>,
}

#[derive(Debug, Default)]
pub struct ShareSessions {
    /// By member id. The same id may be used in several groups.
    sessions: BTreeMap<Arc<str>, Vec<Session>>,
    count: usize,
    partitions: usize,
}

impl ShareSessions {
    /// Opens, continues or closes a session. Returns its member and partitions; a closed session has none.
    ///
    /// # Errors
    /// Kafka's code for a missing session, a wrong epoch or more than `sessions_max` sessions. Nothing is changed.
    pub fn update(
        &mut self,
        request: &SessionRequest<'_>,
        sessions_max: usize,
    ) -> Result<(Arc<ShareMember>, Vec<TopicPartition>), ErrorCode> {
        let SessionRequest { group, member, connection, principal, epoch, added, forgotten } = *request;
        let known = self.sessions.get(member).and_then(|all| all.iter().find(|it| *it.holder.group == *group));
        let new = added.iter().filter(|it| known.is_none_or(|known| !known.partitions.contains(it))).count();
        match (epoch, known) {
            (_, Some(known)) if known.holder.principal != *principal => return Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            (OPEN_EPOCH, None) if self.count >= sessions_max => return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED),
            (OPEN_EPOCH, _) | (CLOSE_EPOCH, Some(_)) => {}
            (_, None) => return Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            (_, Some(known)) if known.next_epoch != epoch => return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
            (_, Some(_)) => {}
        }
        let kept = known.filter(|_| epoch != OPEN_EPOCH).map_or(0, |known| known.partitions.len());
        let is_too_large = kept + new > limits::REQUEST_ENTRIES_MAX;
        if epoch != CLOSE_EPOCH && (is_too_large || !self.make_room(new, kept + new)) {
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        if epoch == OPEN_EPOCH || epoch == CLOSE_EPOCH {
            let closed = self.remove(|holder| *holder.member == *member && *holder.group == *group).pop();
            if let Some(holder) = closed.filter(|_| epoch == CLOSE_EPOCH) {
                return Ok((holder, Vec::new()));
            }
            let holder = Arc::new(ShareMember {
                group: group.into(),
                member: member.into(),
                principal: principal.clone(),
                connection,
            });
            let of_member = self.sessions.entry(Arc::clone(&holder.member)).or_default();
            of_member.push(Session { holder, next_epoch: OPEN_EPOCH, partitions: BTreeSet::new() });
            self.count += 1;
        }
        let session =
            self.sessions.get_mut(member).and_then(|all| all.iter_mut().find(|it| *it.holder.group == *group));
        let session = session.expect("found or opened above");
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        self.partitions -= session.partitions.len();
        session.partitions.extend(added);
        forgotten.iter().for_each(|partition| _ = session.partitions.remove(partition));
        self.partitions += session.partitions.len();
        Ok((Arc::clone(&session.holder), session.partitions.iter().copied().collect()))
    }

    /// Returns whether `new` partitions fit, if necessary after dropping a session that has more than `size`.
    fn make_room(&mut self, new: usize, size: usize) -> bool {
        if self.partitions + new <= limits::FETCH_SESSIONS_PARTITIONS_MAX {
            return true;
        }
        let largest = self.sessions.values().flatten().max_by_key(|it| it.partitions.len());
        let victim = largest.filter(|it| it.partitions.len() > size).map(|it| Arc::clone(&it.holder));
        victim.map(|victim| self.remove(|holder| *holder == *victim)).is_some()
    }

    /// Ends the sessions whose holder matches, and returns the holders.
    pub fn remove(&mut self, matches: impl Fn(&ShareMember) -> bool) -> Vec<Arc<ShareMember>> {
        let mut removed = Vec::new();
        self.sessions.retain(|_, sessions| {
            for session in sessions.extract_if(.., |session| matches(&session.holder)) {
                self.count -= 1;
                self.partitions -= session.partitions.len();
                removed.push(session.holder);
            }
            !sessions.is_empty()
        });
        removed
    }

    pub fn len(&self) -> usize {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_sessions_do_not_lock_out_small_ones() {
        let partitions: Vec<_> = (0..100_000).map(|index| (TopicId::ZERO, index)).collect();
        let mut sessions = ShareSessions::default();
        let mut update = |member, epoch, count: usize| {
            let (connection, principal, added) = (ConnectionId(1), &Principal::Anonymous, &partitions[..count]);
            let request = SessionRequest { group: "g", member, connection, principal, epoch, added, forgotten: &[] };
            sessions.update(&request, 100).map(|(_, partitions)| partitions.len())
        };
        ["a", "b", "c", "d", "e"].into_iter().for_each(|member| assert_eq!(update(member, 0, 100_000), Ok(100_000)));
        assert_eq!(update("f", 0, 100_000), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(update("small", 0, 10), Ok(10));
        assert_eq!(update("e", 1, 0), Err(ErrorCode::SHARE_SESSION_NOT_FOUND));
        assert_eq!(update("e", 0, 100_000), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(update("small", 1, 20), Ok(20));
    }
}
