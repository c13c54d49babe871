//! A deterministic cluster of quorum nodes with simulated clocks, disks and links. Checks safety at every step.

use alloc::collections::BTreeSet;

use fastrand::Rng;

use super::*;

pub(super) const CLUSTER: ClusterId = ClusterId([7; 16]);

pub(super) fn id(index: usize) -> BrokerId {
    BrokerId(index as i32)
}

/// One direction of a connection. Probabilities are in percent.
#[derive(Clone, Copy, Default)]
pub(super) struct Link {
    pub(super) loss: u32,
    pub(super) duplication: u32,
    pub(super) delay_steps: u64,
    /// Added to the random delay of every message.
    pub(super) latency_steps: u64,
}

pub(super) struct Node {
    pub(super) quorum: Quorum,
    pub(super) image: MetadataImage,
    pub(super) disk: Disk,
    /// Probability in percent that no write completes in a step.
    pub(super) disk_stall: u32,
    pub(super) paused_until: u64,
    pub(super) clock_step: Duration,
    pub(super) waiting: BTreeMap<ProposalId, Vec<MetadataRecord>>,
    clock: Duration,
    writes: VecDeque<Ready>,
    /// Distinguishes the processes that have run on a node.
    process: u64,
}

impl Node {
    pub(super) fn start(index: usize, seed: u64, disk: Disk) -> Self {
        let (image, recovered) = disk.recover();
        let membership = Membership::from_bytes(&disk.membership).unwrap();
        let config = QuorumConfig {
            cluster_id: CLUSTER,
            node_id: id(index),
            seed,
            election_timeout: Duration::ZERO,
            membership,
            may_campaign: true,
        };
        let mut quorum = Quorum::open(config, recovered).expect("a crash leaves a valid log");
        // Every snapshot transfer then has several chunks.
        quorum.chunk_bytes = 200;

        let clock = Duration::from_micros(seed >> 20);
        let clock_step = timer::TICK;
        Self {
            quorum,
            image,
            disk,
            disk_stall: 0,
            paused_until: 0,
            clock_step,
            waiting: BTreeMap::new(),
            clock,
            writes: VecDeque::new(),
            process: seed,
        }
    }

    pub(super) fn compact(&mut self, trim: bool) {
        if self.image.offset().0 > 0 && self.quorum.installing.is_none() {
            self.disk.compact(&self.image, trim);
            self.disk.membership = self.quorum.membership().to_bytes();
            self.quorum.compact(meta(&self.image));
        }
    }
}

/// An entry as it was first applied anywhere.
struct Applied {
    term: u64,
    records: Vec<MetadataRecord>,
    image: MetadataImage,
    /// The applying node's term. Every leader from this term on must have the entry.
    committed_by: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) proposed: u64,
    pub(super) abandoned: u64,
    pub(super) snapshots: u64,
    pub(super) messages: u64,
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    /// Indexed by sender, then receiver.
    pub(super) links: Vec<Vec<Link>>,
    pub(super) counts: Counts,
    /// Probability in percent that a message is altered. Unless zero, only the absence of panics is checked.
    pub(super) corruption: u32,
    /// Per receiver, keyed by delivery step and sequence number.
    inboxes: Vec<BTreeMap<(u64, u64), Vec<u8>>>,
    /// The leading process of each term.
    leaders: BTreeMap<u64, u64>,
    history: BTreeMap<MetadataOffset, Applied>,
    memberships: BTreeMap<MetadataOffset, Membership>,
}

impl Cluster {
    /// Starts `size` nodes. The first `voters` form the quorum, and the others know no membership.
    pub(super) fn new(seed: u64, voters: usize, size: usize) -> Self {
        let mut rng = Rng::with_seed(seed);
        let start = |index| {
            let known_voters = if index < voters { voters } else { 0 };
            let membership = Membership::from_voters((0..known_voters).map(id)).to_bytes();
            Node::start(index, rng.u64(..), Disk { membership, ..Disk::default() })
        };
        Self {
            nodes: (0..size).map(start).collect(),
            rng,
            now: 0,
            links: vec![vec![Link::default(); size]; size],
            counts: Counts::default(),
            corruption: 0,
            inboxes: vec![BTreeMap::new(); size],
            leaders: BTreeMap::new(),
            history: BTreeMap::new(),
            memberships: BTreeMap::new(),
        }
    }

    pub(super) fn quorum(&mut self, index: usize) -> &mut Quorum {
        &mut self.nodes[index].quorum
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leaders = self.nodes.iter().enumerate().filter(|(_, node)| node.quorum.is_leader());
        leaders.max_by_key(|(_, node)| node.quorum.term()).map(|(index, _)| index)
    }

    pub(super) fn propose(&mut self, index: usize) -> Result<(), ProposeError> {
        let records = config(self.counts.proposed);
        let proposal = self.quorum(index).propose(&records)?;
        self.nodes[index].waiting.insert(proposal, records);
        self.counts.proposed += 1;
        Ok(())
    }

    pub(super) fn change(&mut self, index: usize, change: MembershipChange) -> Result<(), MembershipError> {
        let proposal = self.quorum(index).change_membership(change)?;
        self.nodes[index].waiting.insert(proposal, Vec::new());
        Ok(())
    }

    /// Restarts a node after a power loss that keeps a random prefix of its writes in flight.
    pub(super) fn crash(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let complete = self.rng.usize(..=node.writes.len());
        node.writes.drain(..complete).for_each(|ready| node.disk.write(&ready));
        if let Some(torn) = node.writes.front() {
            node.disk.write_part(torn, self.rng.usize(..=torn.entries.len() + 1));
        }
        let restarted = Node::start(index, self.rng.u64(..), mem::take(&mut node.disk));
        *node = Node { disk_stall: node.disk_stall, clock_step: node.clock_step, ..restarted };
    }

    /// Cuts the links between `side` and the other nodes.
    pub(super) fn partition(&mut self, side: &[usize]) {
        for other in (0..self.nodes.len()).filter(|other| !side.contains(other)) {
            for &index in side {
                self.links[index][other].loss = 100;
                self.links[other][index].loss = 100;
            }
        }
    }

    pub(super) fn heal(&mut self) {
        self.links.iter_mut().for_each(|links| links.fill(Link::default()));
        self.nodes.iter_mut().for_each(|node| (node.disk_stall, node.paused_until) = (0, 0));
    }

    /// Runs until every member has applied the leader's whole log and every proposal is resolved. Returns the leader.
    pub(super) fn converge(&mut self) -> usize {
        let mut converged = None;
        for _ in 0..1000 {
            self.run(1);
            converged = self.leader().filter(|leader| {
                let leader = &self.nodes[*leader].quorum;
                let members =
                    self.nodes.iter().filter(|node| leader.membership().role(node.quorum.node_id()).is_some());
                let states: BTreeSet<_> = members.map(|node| (node.image.offset(), node.quorum.term())).collect();
                states == [(leader.last(), leader.term())].into() && leader.check_can_propose().is_ok()
            });
            if converged.is_some() && self.nodes.iter().all(|node| node.waiting.is_empty()) {
                break;
            }
        }
        let states: Vec<_> = self.nodes.iter().map(|node| &node.quorum).collect();
        let leader = converged.unwrap_or_else(|| panic!("no progress after healing: {states:?}"));
        assert!(self.nodes.iter().all(|node| node.waiting.is_empty()), "a proposal was never resolved");
        assert_eq!(
            self.nodes[leader].image,
            self.history.values().next_back().unwrap().image,
            "a committed entry was lost"
        );
        // Delivers the last acknowledgements.
        self.run(1);
        leader
    }

    /// Runs `steps` event loop iterations on each node. A step is nominally one tick.
    pub(super) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += 1;
            for index in 0..self.nodes.len() {
                if self.nodes[index].paused_until <= self.now {
                    self.handle_inputs(index);
                    self.check_leader(index);
                    // A node with a slow disk also applies late.
                    if self.rng.u32(..200) >= self.nodes[index].disk_stall {
                        self.apply(index);
                    }
                    self.transmit(index);
                }
            }
        }
    }

    fn handle_inputs(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.clock += node.clock_step;
        node.quorum.handle_time(node.clock);
        assert!(node.quorum.next_timeout() > node.clock);
        while let Some(due) = self.inboxes[index].first_entry().filter(|first| first.key().0 <= self.now) {
            let result = node.quorum.handle_message(&due.remove(), &node.image);
            assert!(result.is_ok() || self.corruption > 0, "a valid message was rejected: {result:?}");
        }
        node.writes.extend(core::iter::from_fn(|| node.quorum.poll_ready()));
        if !node.writes.is_empty() && self.rng.u32(..100) >= node.disk_stall {
            let count = if node.disk_stall == 0 { node.writes.len() } else { self.rng.usize(1..=node.writes.len()) };
            node.quorum.persisted(node.writes[count - 1].number);
            node.writes.drain(..count).for_each(|ready| node.disk.write(&ready));
        }
    }

    fn check_leader(&mut self, index: usize) {
        let Node { quorum, process, .. } = &self.nodes[index];
        // A sole voter leads before its term is durable, but has no effect until then.
        if !quorum.is_leader() || quorum.unpersisted.contains(&quorum.term_write) || self.corruption > 0 {
            return;
        }
        assert_eq!(self.leaders.entry(quorum.term()).or_insert(*process), process, "two leaders in one term");
        assert_eq!(quorum.membership().role(id(index)), Some(Role::Voter), "the leader is not a voter");
        if let Some((offset, entry)) = self.history.iter().rfind(|(_, entry)| entry.committed_by <= quorum.term()) {
            let log = &quorum.raft.raft.raft_log;
            assert!(offset.0 < log.first_index() || log.match_term(offset.0, entry.term), "a committed entry was lost");
        }
    }

    fn apply(&mut self, index: usize) {
        let Node { quorum, image, waiting, .. } = &mut self.nodes[index];
        let unchecked = self.corruption > 0;
        let before = image.offset();
        if let Some(received) = quorum.take_image() {
            assert!(unchecked || received == self.history[&received.offset()].image, "snapshots disagree");
            *image = received;
            self.counts.snapshots += 1;
        }
        for Committed { offset, term, records, proposal } in quorum.take_committed() {
            assert_eq!(offset, image.offset().next(), "commits must be contiguous");
            assert!(image.apply(offset, term, &records).is_ok() || unchecked);
            let applied =
                || Applied { term, records: records.clone(), image: image.clone(), committed_by: quorum.term() };
            let first = self.history.entry(offset).or_insert_with(applied);
            assert!(unchecked || (first.term, &first.records) == (term, &records), "applied logs disagree");
            assert!(proposal.is_none_or(|id| waiting.remove(&id) == Some(records)), "wrong proposal id");
        }
        if !unchecked && image.offset() > before && quorum.membership().has_voter() {
            let first = self.memberships.entry(image.offset()).or_insert_with(|| quorum.membership().clone());
            assert_eq!(first, quorum.membership(), "memberships disagree");
        }
        for proposal in quorum.take_abandoned() {
            waiting.remove(&proposal).expect("a proposal resolves once");
            self.counts.abandoned += 1;
        }
        if quorum.snapshot_requested() {
            let membership = quorum.membership().clone();
            let data = snapshot::to_bytes(image).into();
            quorum.provide_snapshot(Snapshot { meta: meta(image), membership, data });
        }
    }

    fn transmit(&mut self, index: usize) {
        while let Some(Transmit { to, mut bytes }) = self.quorum(index).poll_transmit() {
            assert!(bytes.len() <= limits::QUORUM_MESSAGE_BYTES_MAX);
            let Some(&link) = self.links[index].get(to.0 as usize) else { continue };
            while self.rng.u32(..100) < self.corruption {
                // Mostly the kind, the flag and the low byte of each number, so that the message still decodes.
                let positions = [17, 25, 33, 34, 35, 43, 51, 59, 67, 75, self.rng.usize(..bytes.len())];
                let position = self.rng.choice(positions).unwrap() % bytes.len();
                bytes[position] = if self.rng.bool() { self.rng.u8(..9) } else { bytes[position] ^ self.rng.u8(..8) };
            }
            for _ in 0..=u32::from(self.rng.u32(..100) < link.duplication) {
                if self.rng.u32(..100) >= link.loss {
                    self.counts.messages += 1;
                    let due = self.now + link.latency_steps + self.rng.u64(..=link.delay_steps);
                    self.inboxes[to.0 as usize].insert((due, self.counts.messages), bytes.clone());
                }
            }
        }
    }
}
