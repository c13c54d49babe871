//! The tree of a segment's spans, which keeps their number in memory and in checkpoints logarithmic.
//!
//! Neighbouring spans are *merged* into a parent, whose list in the journal is a *node*: its children. A log thus keeps one
//! span for each sealed segment, and fewer than [`FANOUT`] of each level for its first and its last one.
//!
//! Invariant: a parent has exactly the bytes of its children, and needs all of their journal files.

use alloc::vec::Vec;

use rkyv::rancor;
use rkyv::util::AlignedVec;

use super::backlog::{Backlog, Span};
use crate::journal::{Extent, JournalId};

/// The number of spans of one level that are merged while their segment is open.
const FANOUT: usize = 8;
/// The most children of the node that takes the rest of a sealed segment.
const CHILDREN_MAX: usize = 64;
/// A log's first spans are never merged, since they may be being copied.
pub(crate) const UNMERGED: usize = 4;
/// The size of each span that stands in for a lost node. The copier holds it in memory.
const LOST_BYTES_MAX: u32 = 8 << 20;

/// Returns the disjoint runs of spans in `journal` that are due to be merged.
pub(crate) fn groups(backlog: &Backlog, journal: JournalId) -> Vec<Vec<Span>> {
    let spans: Vec<Span> = backlog.spans().iter().skip(UNMERGED).copied().collect();
    let mut groups = Vec::new();
    for segment in spans.chunk_by(|a, b| a.segment == b.segment && a.journal == b.journal) {
        if segment[0].journal != journal {
            continue;
        }

        let is_whole = segment[0].from == 0 && segment[segment.len() - 1].seals;
        if is_whole && (2..=CHILDREN_MAX).contains(&segment.len()) {
            groups.push(segment.to_vec());
            continue;
        }
        for level in segment.chunk_by(|a, b| a.level == b.level) {
            groups.extend(level.as_chunks::<FANOUT>().0.iter().map(|group| group.to_vec()));
        }
    }
    groups
}

/// Returns the parent of `children`, whose node is at `list` and at `mirror`.
pub(crate) fn parent(children: &[Span], list: Extent, mirror: (u64, u32)) -> Span {
    let Span { end, to, seals, has_indexes, .. } = children[children.len() - 1];
    let level = children.iter().map(|child| child.level).max().unwrap_or(0).saturating_add(1);
    Span { end, to, seals, has_indexes, level, list, mirror, files_len: 0, files_checksum: 0, ..children[0] }
}

/// Encodes a node as an `rkyv` archive.
pub(crate) fn encode(children: &[Span]) -> AlignedVec {
    rkyv::to_bytes::<rancor::Error>(&children.to_vec()).expect("spans serialise into memory")
}

/// Decodes the node of `span`. Returns `None` unless the children cover it exactly.
pub(crate) fn decode(span: &Span, node: &[u8]) -> Option<Vec<Span>> {
    let mut aligned = AlignedVec::<16>::with_capacity(node.len());
    aligned.extend_from_slice(node);
    let children = rkyv::from_bytes::<Vec<Span>, rancor::Error>(&aligned).ok()?;

    let is_valid = !children.is_empty()
        && children.iter().all(|child| child.is_ordered() && child.level < span.level && child.segment == span.segment)
        && children.windows(2).all(|pair| pair[0].is_followed_by(&pair[1]))
        && Span { first_ordinal: span.first_ordinal, ..parent(&children, span.list, span.mirror) } == *span;
    is_valid.then_some(children)
}

/// Returns children with unreadable lists, for a span whose node is lost in both copies.
pub(crate) fn lost_children(span: &Span) -> Vec<Span> {
    let mut rest = Span { level: 0, list: Extent { len: 0, checksum: 1, ..span.list }, ..*span };
    let mut children = Vec::new();
    while rest.end.saturating_sub(rest.from) > LOST_BYTES_MAX {
        let cut = rest.from + LOST_BYTES_MAX;
        children.push(Span { end: cut, to: cut, seals: false, has_indexes: false, ..rest });
        rest = Span { start: cut, from: cut, has_snapshot: false, ..rest };
    }
    children.push(rest);
    children
}

/// Returns whether `span` is one of [`lost_children`]. No other unmerged span has a mirror.
pub(crate) fn is_lost(span: &Span) -> bool {
    !span.is_merged() && span.mirror != (0, 0)
}

#[cfg(test)]
mod tests {
    use corelog_base::types::Offset;

    use super::*;
    use crate::journal::extent::Content;

    /// A pass of 164 MB leaves this much in each of 4,000 partitions.
    const SPAN_BYTES: u32 = 40 << 10;
    const SPANS_PER_SEGMENT: u32 = (1 << 30) / SPAN_BYTES;

    fn list(ordinal: u32, position: usize) -> Extent {
        Extent { ordinal: ordinal.into(), position: position as u32, len: 1, checksum: 0, content: Content::List }
    }

    fn leaf(pass: u32) -> Span {
        let index = pass % SPANS_PER_SEGMENT;
        Span {
            segment: Offset((pass - index).into()),
            offset: Offset(pass.into()),
            start: index * SPAN_BYTES,
            end: (index + 1) * SPAN_BYTES,
            from: index * SPAN_BYTES,
            to: (index + 1) * SPAN_BYTES,
            seals: index + 1 == SPANS_PER_SEGMENT,
            has_snapshot: index == 0,
            has_indexes: false,
            level: 0,
            mirror: (0, 0),
            journal: JournalId::default(),
            first_ordinal: pass.into(),
            list: list(pass, 0),
            files_len: 0,
            files_checksum: 0,
        }
    }

    /// Models one of 4,000 equal partitions while a backlog of 10 TB is built and copied.
    #[test]
    fn ten_terabytes_take_a_few_dozen_spans_per_log() {
        const PASSES: u32 = (10_000_000_000_000 / 4_000 / SPAN_BYTES as u64) as u32;
        const SPANS_MAX: usize = 80;

        let mut backlog = Backlog::default();
        let mut nodes = Vec::new();
        for pass in 0..PASSES {
            backlog.push(leaf(pass));
            for children in groups(&backlog, JournalId::default()) {
                let at = backlog.position(&children).unwrap();
                backlog.replace(at..at + children.len(), &[parent(&children, list(pass, nodes.len()), (0, 0))]);
                nodes.push(encode(&children));
            }
            assert!(backlog.len() <= SPANS_MAX, "{} spans after pass {pass}", backlog.len());
        }
        assert_eq!(backlog.bytes(), u64::from(PASSES) * u64::from(SPAN_BYTES));

        for pass in 0..PASSES {
            while let Some(first) = backlog.spans().front().filter(|first| first.is_merged()) {
                backlog.replace(0..1, &decode(first, &nodes[first.list.position as usize]).unwrap());
            }
            assert!(backlog.spans()[0] == leaf(pass) && backlog.len() <= SPANS_MAX, "pass {pass}");
            backlog.drop_written(1);
        }
        assert!(backlog.is_empty());
    }

    #[test]
    fn node_must_cover_its_span() {
        let span = parent(&[0, 1, 2].map(leaf), list(3, 0), (4, 0));
        assert!(decode(&span, &encode(&[0, 1, 2].map(leaf))).is_some());
        for children in [&[][..], &[0, 1].map(leaf), &[1, 2].map(leaf), &[0, 2].map(leaf), &[span]] {
            assert_eq!(decode(&span, &encode(children)), None);
        }
    }

    #[test]
    fn lost_node_is_copied_in_bounded_pieces() {
        let span = parent(&[0, SPANS_PER_SEGMENT - 1].map(leaf), list(3, 0), (4, 0));
        let children = lost_children(&span);
        assert!(children.iter().all(|child| child.bytes() <= LOST_BYTES_MAX.into() && !child.list.matches(&[])));
        assert_eq!(decode(&span, &encode(&children)), Some(children));
    }
}
