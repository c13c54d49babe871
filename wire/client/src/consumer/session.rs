//! The client's side of an incremental fetch session (KIP-227).
//!
//! A session has a fixed set of partitions, and a new one replaces it when that set changes. This is rare for an application that
//! takes all results before the next poll.

use corelog_wire::ids::TopicId;

/// The session id that stands for no session.
const NO_SESSION: i32 = 0;
/// The epoch of a full request that closes the session that it names, and opens a new one.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full request that opens no session.
const FINAL_EPOCH: i32 = -1;

/// The fields that the broker remembers for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FetchPosition {
    pub(super) assignment_id: u64,
    pub(super) topic_id: TopicId,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
}

/// The part of a Fetch request that depends on the session.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SessionRequest {
    pub(super) id: i32,
    pub(super) epoch: i32,
    /// The ids of the assignments that the request must list.
    pub(super) listed: Vec<u64>,
}

impl SessionRequest {
    pub(super) fn without_session(listed: Vec<u64>) -> Self {
        Self { id: NO_SESSION, epoch: FINAL_EPOCH, listed }
    }
}

/// The session with one broker.
#[derive(Debug, Default)]
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the request in flight, or else of the next one.
    epoch: i32,
    positions: Vec<FetchPosition>,
}

impl FetchSession {
    /// Prepares a request for `positions`, which are sorted by assignment.
    pub(super) fn next_request(&mut self, positions: Vec<FetchPosition>) -> SessionRequest {
        let identity = |position: &FetchPosition| (position.assignment_id, position.topic_id);
        if !positions.iter().map(identity).eq(self.positions.iter().map(identity)) {
            self.epoch = INITIAL_EPOCH;
        }

        let mut listed = Vec::new();
        for (index, position) in positions.iter().enumerate() {
            if !self.is_incremental() || self.positions[index] != *position {
                listed.push(position.assignment_id);
            }
        }
        self.positions = positions;
        SessionRequest { id: self.id, epoch: self.epoch, listed }
    }

    pub(super) fn is_incremental(&self) -> bool {
        self.epoch != INITIAL_EPOCH
    }

    pub(super) fn has_topic_ids(&self) -> bool {
        self.positions.iter().all(|position| !position.topic_id.is_zero())
    }

    /// Takes the session id of a response, or `None` if the request has failed.
    pub(super) fn handle_response(&mut self, id: Option<i32>) {
        self.epoch = match id {
            None | Some(NO_SESSION) => INITIAL_EPOCH,
            Some(_) => self.epoch.checked_add(1).unwrap_or(1),
        };
        self.id = id.unwrap_or(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the id, epoch and assignments of the next request for partitions at `offsets`.
    fn next(session: &mut FetchSession, offsets: &[i64]) -> (i32, i32, Vec<u64>) {
        let mut positions = Vec::new();
        for (assignment_id, &offset) in (0..).zip(offsets) {
            positions.push(FetchPosition { assignment_id, topic_id: TopicId::ZERO, offset, leader_epoch: 0 });
        }
        let request = session.next_request(positions);
        (request.id, request.epoch, request.listed)
    }

    #[test]
    fn lists_only_changes_while_the_session_lasts() {
        let mut session = FetchSession::default();
        assert_eq!(next(&mut session, &[5, 5]), (0, 0, vec![0, 1]));
        session.handle_response(Some(7));
        assert_eq!(next(&mut session, &[5, 6]), (7, 1, vec![1]));
        session.handle_response(Some(7));
        assert_eq!(next(&mut session, &[5, 6]), (7, 2, vec![]));

        session.handle_response(None);
        assert_eq!(next(&mut session, &[5, 6]), (7, 0, vec![0, 1]), "a failure replaces the session");
        session.handle_response(Some(8));
        assert_eq!(next(&mut session, &[5]), (8, 0, vec![0]), "so does another set of partitions");
        session.handle_response(Some(NO_SESSION));
        assert_eq!(next(&mut session, &[5]), (0, 0, vec![0]), "the broker's cache is full");
    }
}
