//! Counters kept by each reactor, reported in metrics and at shutdown.

/// Event loop counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Event loop iterations.
    pub turns: u64,
    /// Iterations longer than a millisecond.
    pub slow_turns: u64,
    /// Blocking waits for I/O.
    pub sleeps: u64,
    /// I/O completions handled.
    pub completions: u64,
    /// Connection counters.
    pub connections: ConnectionCounts,
}

/// Connection counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// Connections accepted.
    pub accepted: u64,
    /// Connections rejected by a connection limit.
    pub refused: u64,
    /// Connections closed for an error, such as an invalid frame length or a stall.
    pub faulty: u64,
    /// Complete frames received.
    pub frames: u64,
}

impl Counts {
    /// Adds the counters of another reactor.
    pub(crate) fn add(&mut self, other: &Self) {
        self.turns += other.turns;
        self.slow_turns += other.slow_turns;
        self.sleeps += other.sleeps;
        self.completions += other.completions;
        self.connections.accepted += other.connections.accepted;
        self.connections.refused += other.connections.refused;
        self.connections.faulty += other.connections.faulty;
        self.connections.frames += other.connections.frames;
    }
}
