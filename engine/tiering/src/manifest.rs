//! Builds manifests whose size hardly depends on the number of segments.
//!
//! A manifest lists only the newest segments. The older ones are in immutable *pages*, which merge like the digits of a
//! binary counter. With n segments there are thus about log2(n) pages, and each segment is rewritten that often.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::TOPIC_KEYS;
use corelog_metadata::remote::{RemoteLog, RemoteSegment};

use crate::context::{Context, Key};
use crate::format::{Manifest, Page, PageReference, TopicSettings};

/// A manifest lists fewer segments than this itself.
const PAGE_SEGMENTS_MIN: usize = 16;

/// Returns the settings that a restore needs, or `None` if the topic is deleted.
pub(crate) fn settings(cx: &Context<'_>, key: Key) -> Option<TopicSettings> {
    let topic = cx.image.topic_by_id(key.0)?;

    let mut defaults = Vec::new();
    for row in TOPIC_KEYS.iter().filter(|row| !topic.configs().contains_key(row.name)) {
        if let Some(value) = cx.config.values.topic_default(row)
            && row.default != Some(&value)
        {
            defaults.push((String::from(row.name), value));
        }
    }

    Some(TopicSettings {
        name: topic.name().into(),
        partition_count: topic.partitions().len() as u32,
        replication_factor: topic.partition(key.1).map_or(1, |it| it.replication_factor() as u32),
        overrides: topic.configs().clone().into_iter().collect(),
        defaults: Some(defaults),
    })
}

/// Returns the manifest of `log`, given its `pages`.
pub(crate) fn build(cx: &Context<'_>, topic: TopicSettings, log: &RemoteLog, pages: Vec<PageReference>) -> Manifest {
    let Page { segments, epochs } = rest(log, &pages);
    let next_producer_id = cx.image.next_producer_id().0;
    Manifest { written_ms: cx.now.wall_ms, topic, next_producer_id, start: log.start, pages, segments, epochs }
}

/// Updates the `pages` of an earlier state of `log`. If the last of them is new, returns its contents.
pub(crate) fn update_pages(pages: &mut Vec<PageReference>, log: &RemoteLog, random_id: u64) -> Option<Page> {
    pages.retain(|page| page.end_offset > log.start);
    if segments_after(log, pages).len() < PAGE_SEGMENTS_MIN {
        return None;
    }

    // Each page must be at least twice as large as the next.
    while pages.last().is_some_and(|last| (last.segment_count as usize) < 2 * segments_after(log, pages).len()) {
        pages.pop();
    }

    let page = rest(log, pages);
    let segment_count = page.segments.len() as u64;
    pages.push(PageReference { version: log.version, id: random_id, end_offset: log.end(), segment_count });
    Some(page)
}

fn segments_after<'a>(log: &'a RemoteLog, pages: &[PageReference]) -> &'a [RemoteSegment] {
    log.segments_from(pages.last().map_or(0, |last| last.end_offset))
}

/// Returns the segments and epochs that follow `pages`.
fn rest(log: &RemoteLog, pages: &[PageReference]) -> Page {
    let from = pages.last().map_or(0, |last| last.end_offset);

    // The epoch of the first record is repeated, since earlier pages expire first.
    let first_epoch = log.epochs.partition_point(|(_, start)| *start <= from).saturating_sub(1);
    Page { segments: segments_after(log, pages).to_vec(), epochs: log.epochs[first_epoch..].to_vec() }
}

#[cfg(test)]
mod tests {
    use corelog_metadata::remote::RemoteState;

    use super::*;

    #[test]
    fn pages_of_100_000_uploads_are_few_and_rarely_rewritten() {
        const UPLOADS: i64 = 100_000;
        let state = RemoteState::Open;
        let mut log =
            RemoteLog { state, version: 1, start: 0, last_uploaded: -1, segments: [].into(), epochs: [].into() };
        let mut pages = Vec::new();
        let mut written = 0;

        for offset in 0..UPLOADS {
            log.segments.push(RemoteSegment {
                base_offset: offset,
                end_offset: offset + 1,
                ..RemoteSegment::default()
            });
            written += update_pages(&mut pages, &log, 0).map_or(0, |page| page.segments.len());

            let paged: u64 = pages.iter().map(|page| page.segment_count).sum();
            let listed = rest(&log, &pages).segments.len();
            assert_eq!(paged as usize + listed, log.segments.len());
            assert!(pages.len() <= 12 && listed < PAGE_SEGMENTS_MIN);
            written += listed;
        }

        // That is less than twice the entries of a manifest with ten segments.
        assert_eq!(written / UPLOADS as usize, 14);
    }
}
