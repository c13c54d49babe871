//! The state of a mirror or migration, which `corelog mirror` keeps in the configs of the target's topics.

use corelog_wire::mirror::{MirrorState, STATE_CONFIG};
use corelog_wire::record_batch::import::{ACTIVE_CONFIG, SOURCE_CONFIG};

use crate::admin::ConfigEntry;

/// The topic configs that hold the state, apart from the further forks of a wide topic.
pub const CONFIGS: [&str; 3] = [ACTIVE_CONFIG, SOURCE_CONFIG, STATE_CONFIG];

/// The migration state of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationState<'a> {
    /// Whether the topic accepts only imports.
    pub is_active: bool,
    /// `CLUSTER_ID:TOPIC_ID` of the source topic. Empty if the topic is not a copy.
    pub source: &'a str,
    /// The source's end offsets at the cutover, as text.
    pub cutover_ends: Option<&'a str>,
    /// The progress of fail-overs and fail-backs.
    pub mirror: MirrorState,
}

impl<'a> MigrationState<'a> {
    /// Reads the state from the configs of a topic.
    pub fn of(configs: &'a [ConfigEntry]) -> Self {
        let find = |key: &str| configs.iter().find(|it| it.name == key).and_then(|it| it.value.as_deref());
        let value = |key| find(key).unwrap_or_default();
        let (source, cutover_ends) = match value(SOURCE_CONFIG).rsplit_once('@') {
            Some((source, ends)) => (source, Some(ends)),
            None => (value(SOURCE_CONFIG), None),
        };
        let mirror = MirrorState::from_configs(find);
        Self { is_active: value(ACTIVE_CONFIG) == "true", source, cutover_ends, mirror }
    }

    /// Returns the id of the source cluster.
    pub fn source_cluster(&self) -> &'a str {
        self.source.rsplit_once(':').map_or(self.source, |(cluster, _)| cluster)
    }
}
