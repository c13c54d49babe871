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
}

/// The share sessions of one shard.
#[derive(Debug, Default)]
pub struct ShareSessions {
    /// By member id. The same id may be used in several groups.
    sessions: BTreeMap<Arc<str>, Vec<Session>>,
    /// The number of sessions.
    count: usize,
    /// The total number of partitions in all sessions.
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
        self.check_epoch(request, known, sessions_max)?;

        if epoch != CLOSE_EPOCH {
            let new = added.iter().filter(|it| known.is_none_or(|known| !known.partitions.contains(it))).count();
            let kept = match known {
                Some(known) if epoch != OPEN_EPOCH => known.partitions.len(),
                _ => 0,
            };
            if kept + new > limits::REQUEST_ENTRIES_MAX || !self.make_room(new, kept + new) {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
        }

        if epoch == OPEN_EPOCH || epoch == CLOSE_EPOCH {
            let closed = self.remove(|holder| *holder.member == *member && *holder.group == *group).pop();
            if epoch == CLOSE_EPOCH
                && let Some(holder) = closed
            {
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
        for partition in forgotten {
            session.partitions.remove(partition);
        }
        self.partitions += session.partitions.len();
        Ok((Arc::clone(&session.holder), session.partitions.iter().copied().collect()))
    }

    /// Checks that a request may open a session, or may use the member's `known` one.
    fn check_epoch(
        &self,
        request: &SessionRequest<'_>,
        known: Option<&Session>,
        sessions_max: usize,
    ) -> Result<(), ErrorCode> {
        let Some(known) = known else {
            return match request.epoch {
                OPEN_EPOCH if self.count >= sessions_max => Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED),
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

    /// Returns whether `new` partitions fit, if necessary after dropping a session that has more than `size`.
    fn make_room(&mut self, new: usize, size: usize) -> bool {
        if self.partitions + new <= limits::FETCH_SESSIONS_PARTITIONS_MAX {
            return true;
        }

        let largest = self.sessions.values().flatten().max_by_key(|it| it.partitions.len());
        let Some(largest) = largest.filter(|it| it.partitions.len() > size) else { return false };
        let victim = Arc::clone(&largest.holder);
        self.remove(|holder| *holder == *victim);
        true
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_sessions_do_not_lock_out_small_ones() {
        let partitions: Vec<_> = (0..100_000).map(|index| (TopicId::ZERO, index)).collect();
        let mut sessions = ShareSessions::default();
        let mut update = |member, epoch, count: usize| {
            let connection = ConnectionId(1);
            let principal = &Principal::Anonymous;
            let added = &partitions[..count];
            let request = SessionRequest { group: "g", member, connection, principal, epoch, added, forgotten: &[] };
            sessions.update(&request, 100).map(|(_, partitions)| partitions.len())
        };
        for member in ["a", "b", "c", "d", "e"] {
            assert_eq!(update(member, 0, 100_000), Ok(100_000));
        }
        assert_eq!(update("f", 0, 100_000), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(update("small", 0, 10), Ok(10));
        assert_eq!(update("e", 1, 0), Err(ErrorCode::SHARE_SESSION_NOT_FOUND));
        assert_eq!(update("e", 0, 100_000), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(update("small", 1, 20), Ok(20));
    }
}
