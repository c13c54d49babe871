//! The search for records that reached the source after a cutover.

use super::end_offsets::EndOffsets;
use super::remote::{Error, Remote, Result};
use super::topics::{Plan, State, partitions_of};

/// The most partitions that the error names.
const NAMED_MAX: usize = 20;

/// Compares the source with the topics of `plan` that are cut over.
///
/// # Errors
/// Fatal, naming the partitions, if the source has received records since their cutover.
pub(super) fn check_left_behind(plan: &Plan, source: &mut Remote, target: &mut Remote) -> Result<()> {
    let partitions: Vec<_> = plan.in_state(State::CutOver).flat_map(|topic| partitions_of(&topic.source)).collect();
    let mut bounds = source.bounds(&partitions)?.into_iter();

    let mut left_behind = Vec::new();
    for topic in plan.in_state(State::CutOver) {
        let ends: Vec<_> = bounds.by_ref().take(topic.source.partitions.len()).map(|it| it.end).collect();
        let copied = match &topic.cutover_ends {
            Some(copied) => copied.clone(),
            // Version 0.2.0 and a cutover by hand store no offsets. The copy ended no later than the target does now.
            None => {
                let partitions = partitions_of(topic.target.as_ref().expect("the topic is cut over"));
                EndOffsets::new(&target.bounds(&partitions)?.iter().map(|it| it.end).collect::<Vec<_>>())
            }
        };
        left_behind.extend(copied.growth(&topic.source.name, &ends));
    }
    if left_behind.is_empty() {
        return Ok(());
    }

    if left_behind.len() > NAMED_MAX {
        let others = left_behind.len() - NAMED_MAX;
        left_behind.truncate(NAMED_MAX);
        left_behind.push(format!("and {others} more"));
    }
    Err(Error::Fatal(format!(
        "records reached the source after the cutover and are left behind: {}; stop their producers, and read them with \
         `corelog consume TOPIC --partition N --from OFFSET`",
        left_behind.join(", ")
    )))
}
