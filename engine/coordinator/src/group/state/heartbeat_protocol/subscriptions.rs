//! The subscriptions of a group's members, and the topics that match their regular expressions.
//!
//! Members with equal subscriptions share one value, so the usual group costs as much as a single subscription.
//! Regular expressions are resolved a few topics at a time, and large ones on the worker thread. A hash of the subscribed
//! topics tells the group when to rebalance.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::spawn;
use corelog_base::job::JobHandle;
use corelog_base::limits::PATTERN_BYTES_PER_TERM;
use corelog_base::pattern::Pattern;
use corelog_base::types::{Instant, Micros, Session};
use corelog_metadata::{MetadataImage, TopicImage};

use super::GroupContext;
use super::partitions::TopicPartition;

/// Minimum time between two searches for the topics of a regular expression.
const REGEX_REFRESH_INTERVAL: Micros = Micros::from_secs(1);
/// Budget units for compiling a regular expression, and for matching one topic.
const COMPILE_COST: usize = 2_000;
const MATCH_COST: usize = 4;
/// A large expression costs a further unit per term to compile, and per this many terms and bytes of a name to match.
const MATCH_STEPS_PER_UNIT: usize = 256;
/// The topics of one job, and the terms times bytes of names after which it lets other jobs run.
const JOB_TOPICS_MAX: usize = 1_000;
const JOB_STEPS_MAX: usize = 1 << 26;
/// Estimated memory per entry of a map, excluding its strings.
const ENTRY_BYTES: usize = 96;

/// Adds a word to a hash that detects changes. Such hashes are stored and sent to clients, so this must not change.
pub(crate) fn mix(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// The topics that a member wants to consume.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    /// Sorted and distinct.
    pub names: Vec<Arc<str>>,
    /// Valid and not empty.
    pub regex: Option<Arc<str>>,
}

impl Subscription {
    /// Applies the fields of a request. `names` is sorted and distinct; an empty `regex` removes the current one.
    pub fn update(this: &mut Arc<Self>, names: Option<&[&str]>, regex: Option<&str>) {
        let new_names = names.filter(|names| !names.iter().copied().eq(this.names.iter().map(|name| &**name)));
        let new_regex = regex.filter(|regex| *regex != this.regex.as_deref().unwrap_or_default());
        if new_names.is_none() && new_regex.is_none() {
            return;
        }

        // Other members may share the value, so it is replaced rather than changed.
        let names = match new_names {
            Some(names) => names.iter().copied().map(Arc::from).collect(),
            None => this.names.clone(),
        };
        let regex = match new_regex {
            Some("") => None,
            Some(regex) => Some(regex.into()),
            None => this.regex.clone(),
        };
        *this = Arc::new(Self { names, regex });
    }

    /// Returns the topic names in the form that the encoders take.
    pub fn name_refs(&self) -> Vec<&str> {
        self.names.iter().map(|name| &**name).collect()
    }
}

/// The topics that matched a regular expression.
#[derive(Debug)]
pub(crate) struct Resolution {
    /// Sorted and distinct.
    pub(crate) topics: Vec<Arc<str>>,
    /// The metadata offset at which the search ended.
    pub(crate) version: i64,
    pub(crate) timestamp_ms: i64,
}

/// The state of a regular expression that at least one member has.
#[derive(Debug, Default)]
struct Regex {
    /// The number of distinct subscriptions that have it.
    references: usize,
    resolution: Option<Resolution>,
    /// The [`GroupContext::topics_version`] and time at which the last search began.
    searched: Option<(u64, Instant)>,
}

/// A search through the topics, in name order.
#[derive(Debug)]
struct Search {
    /// Only topics that this client may describe are included.
    session: Session,
    /// Set once a light expression is compiled.
    pattern: Option<Pattern>,
    /// Matches any other expression against the topics that follow `after`.
    job: Option<JobHandle<Option<Matches>>>,
    /// The last topic examined.
    after: String,
    /// The matches so far.
    topics: Vec<Arc<str>>,
}

/// The result of matching some consecutive topics.
struct Matches {
    topics: Vec<Arc<str>>,
    /// The last topic examined.
    last: String,
}

impl Matches {
    /// Examines a prefix of `names`. Returns `None` if the expression does not compile.
    fn find(regex: &str, names: Vec<String>) -> Option<Self> {
        // Keeping the compiled expression between jobs would take megabytes for each group.
        let pattern = Pattern::for_topics(regex).ok()?;
        let mut matches = Self { topics: Vec::new(), last: String::new() };
        let mut steps = 0;
        for name in names {
            if pattern.matches(&name) {
                matches.topics.push(name.as_str().into());
            }
            steps += pattern.terms() * name.len();
            matches.last = name;
            if steps >= JOB_STEPS_MAX {
                break;
            }
        }
        Some(matches)
    }
}

/// An index over the subscriptions of all members.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// The hash of the topics' ids and partition counts at the last [`Self::refresh`].
    pub(crate) metadata_hash: i64,
    /// The number of members with each subscription.
    distinct: BTreeMap<Arc<Subscription>, usize>,
    /// The number of distinct subscriptions and resolutions that have each topic.
    topics: BTreeMap<Arc<str>, usize>,
    regexes: BTreeMap<Arc<str>, Regex>,
    searches: BTreeMap<Arc<str>, Search>,
    /// The metadata offset at which the hash is known to be current.
    hashed_at: Option<u64>,
    memory: usize,
}

impl Subscriptions {
    /// Returns the estimated size in bytes.
    pub(crate) fn memory(&self) -> usize {
        // Searches run in order, so a compiled pattern is rarely anywhere but in the first.
        let compiled = self.searches.values().next().and_then(|search| search.pattern.as_ref());
        let has_job = self.searches.values().next().is_some_and(|search| search.job.is_some());
        let job_bytes = if has_job { JOB_TOPICS_MAX * ENTRY_BYTES } else { 0 };
        self.memory + compiled.map_or(0, |pattern| pattern.terms() * PATTERN_BYTES_PER_TERM) + job_bytes
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// Iterates over the subscribed topics, which need not exist.
    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics.keys()
    }

    /// Iterates over a subscription's topics, possibly with duplicates. An unresolved expression matches nothing.
    pub(crate) fn topics_of<'a>(&'a self, subscription: &'a Subscription) -> impl Iterator<Item = &'a Arc<str>> {
        let matched = subscription.regex.as_ref().and_then(|regex| self.resolution(regex));
        subscription.names.iter().chain(matched.into_iter().flat_map(|it| &it.topics))
    }

    /// Returns those of the sorted `partitions` whose topics exist and are in `subscription`.
    pub(crate) fn subscribed(
        &self,
        gx: &GroupContext<'_>,
        subscription: &Subscription,
        partitions: &[TopicPartition],
    ) -> Vec<TopicPartition> {
        let matched = subscription.regex.as_ref().and_then(|regex| self.resolution(regex));
        let is_subscribed = |of_topic: &&[TopicPartition]| {
            let Some(topic) = gx.cx.metadata.image().topic_by_id(of_topic[0].topic) else { return false };
            let mut lists = [&subscription.names].into_iter().chain(matched.map(|it| &it.topics));
            lists.any(|names| names.binary_search_by(|name| (**name).cmp(topic.name())).is_ok())
        };
        partitions.chunk_by(|a, b| a.topic == b.topic).filter(is_subscribed).flatten().copied().collect()
    }

    pub(crate) fn resolution(&self, regex: &str) -> Option<&Resolution> {
        self.regexes.get(regex)?.resolution.as_ref()
    }

    pub(crate) fn resolved_regexes(&self) -> impl Iterator<Item = &Arc<str>> {
        self.regexes.iter().filter(|(_, it)| it.resolution.is_some()).map(|(regex, _)| regex)
    }

    /// Adds a member's subscription, and replaces it with the shared value.
    pub(crate) fn add(&mut self, subscription: &mut Arc<Subscription>) {
        match self.distinct.entry(Arc::clone(subscription)) {
            Entry::Occupied(mut entry) => {
                *entry.get_mut() += 1;
                *subscription = Arc::clone(entry.key());
            }
            Entry::Vacant(entry) => {
                entry.insert(1);
                self.add_topics(&subscription.names);
                if let Some(regex) = &subscription.regex {
                    self.regexes.entry(Arc::clone(regex)).or_default().references += 1;
                    self.memory += ENTRY_BYTES + regex.len();
                }
            }
        }
    }

    /// Removes a member's subscription. Returns its regular expression if that was resolved and is now unused.
    pub(crate) fn remove(&mut self, subscription: &Subscription) -> Option<Arc<str>> {
        let members = self.distinct.get_mut(subscription).expect("subscription was added");
        *members -= 1;
        if *members > 0 {
            return None;
        }

        self.distinct.remove(subscription);
        self.remove_topics(&subscription.names);

        let regex = subscription.regex.as_ref()?;
        self.memory -= ENTRY_BYTES + regex.len();
        let state = self.regexes.get_mut(regex).expect("added with the subscription");
        state.references -= 1;
        if state.references > 0 {
            return None;
        }

        self.searches.remove(regex);
        let resolution = self.regexes.remove(regex)?.resolution?;
        self.remove_topics(&resolution.topics);
        Some(Arc::clone(regex))
    }

    fn add_topics(&mut self, names: &[Arc<str>]) {
        for name in names {
            *self.topics.entry(Arc::clone(name)).or_default() += 1;
            self.memory += ENTRY_BYTES + name.len();
            self.invalidate();
        }
    }

    fn remove_topics(&mut self, names: &[Arc<str>]) {
        for name in names {
            let references = self.topics.get_mut(name).expect("topic was added");
            *references -= 1;
            if *references == 0 {
                self.topics.remove(name);
            }
            self.memory -= ENTRY_BYTES + name.len();
            self.invalidate();
        }
    }

    /// Makes the next [`Self::refresh`] examine the topics even if the metadata is unchanged.
    pub(crate) fn invalidate(&mut self) {
        self.hashed_at = None;
    }

    /// Returns whether the subscribed topics' ids or numbers of assignable partitions have changed.
    pub(crate) fn refresh(&mut self, image: &MetadataImage, partitions: impl Fn(&TopicImage) -> usize) -> bool {
        if self.hashed_at.replace(image.offset().0) == Some(image.offset().0) {
            return false;
        }

        let mut hash = 0;
        for topic in self.topics.keys().filter_map(|name| image.topic_by_name(name)) {
            let id = u128::from_be_bytes(topic.id().0);
            for word in [(id >> 64) as u64, id as u64, partitions(topic) as u64] {
                hash = mix(hash, word);
            }
        }

        let is_changed = self.metadata_hash != hash.cast_signed();
        self.metadata_hash = hash.cast_signed();
        is_changed
    }

    /// Stores the topics of a regular expression. Returns false if no member has it or the topics are unchanged.
    pub(crate) fn resolve(&mut self, regex: &str, resolution: Resolution) -> bool {
        let is_unchanged = self.resolution(regex).is_some_and(|it| it.topics == resolution.topics);
        if is_unchanged || !self.regexes.contains_key(regex) {
            return false;
        }

        self.add_topics(&resolution.topics);
        let old = self.regexes.get_mut(regex).and_then(|state| state.resolution.replace(resolution));
        if let Some(old) = old {
            self.remove_topics(&old.topics);
        }
        true
    }

    /// Starts to search for the topics of a regular expression if topics or ACLs may have changed. Returns whether it
    /// did; [`Self::continue_searches`] does the work.
    pub(crate) fn start_search(&mut self, gx: &GroupContext<'_>, regex: &Arc<str>, session: &Session) -> bool {
        let version = gx.topics_version;
        let now = gx.cx.now.monotonic;
        let Some(state) = self.regexes.get_mut(regex) else { return false };
        let is_due =
            state.searched.is_none_or(|(at, time)| at != version && now >= time.saturating_add(REGEX_REFRESH_INTERVAL));
        if !is_due || gx.room_in_units() == 0 || self.searches.contains_key(regex) {
            return false;
        }

        state.searched = Some((version, now));
        let search =
            Search { session: session.clone(), pattern: None, job: None, after: String::new(), topics: Vec::new() };
        self.searches.insert(Arc::clone(regex), search);
        true
    }

    pub(crate) fn is_searching(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Matches as many topics as the budget allows. Returns the regular expressions with a new resolution, and whether
    /// any of them gained or lost topics.
    pub(crate) fn continue_searches(&mut self, gx: &mut GroupContext<'_>) -> (Vec<Arc<str>>, bool) {
        let mut affects_members = false;
        let mut changed = Vec::new();
        while *gx.budget > 0 {
            let Some(mut entry) = self.searches.first_entry() else { break };
            let regex = Arc::clone(entry.key());
            if !entry.get_mut().advance(gx, regex) {
                break;
            }

            let (regex, Search { topics, .. }) = entry.remove_entry();
            let version = gx.cx.metadata.image().offset().0.cast_signed();
            affects_members |= self.resolution(&regex).map_or(!topics.is_empty(), |old| old.topics != topics);
            if self.resolve(&regex, Resolution { topics, version, timestamp_ms: gx.cx.now.wall_ms }) {
                changed.push(regex);
            }
        }
        (changed, affects_members)
    }
}

impl Search {
    /// Returns whether all topics have been examined. A loaded expression that does not compile matches none.
    fn advance(&mut self, gx: &mut GroupContext<'_>, regex: Arc<str>) -> bool {
        if self.pattern.is_none() {
            if self.job.is_some() || !Pattern::is_light(&regex) {
                return self.advance_on_worker(gx, regex);
            }
            self.pattern = Pattern::for_topics(&regex).ok();
            *gx.budget = gx.budget.saturating_sub(COMPILE_COST + self.pattern.as_ref().map_or(0, Pattern::terms));
        }

        let Some(pattern) = &self.pattern else { return true };
        let after = core::mem::take(&mut self.after);
        for topic in gx.cx.metadata.image().topics_after(&after) {
            if pattern.matches(topic.name()) && gx.cx.may_describe_topic(&self.session, topic.name()) {
                self.topics.push(topic.name().into());
            }
            let steps = pattern.terms() * topic.name().len();
            *gx.budget = gx.budget.saturating_sub(MATCH_COST + steps / MATCH_STEPS_PER_UNIT);
            if *gx.budget == 0 {
                self.after = topic.name().into();
                return false;
            }
        }
        true
    }

    fn advance_on_worker(&mut self, gx: &mut GroupContext<'_>, regex: Arc<str>) -> bool {
        if self.job.is_some() {
            let Some(job) = self.job.take_if(JobHandle::poll) else { return false };
            let Some(Matches { topics, last }) = job.into_result() else { return true };
            *gx.budget = gx.budget.saturating_sub(MATCH_COST * topics.len());
            self.topics.extend(topics.into_iter().filter(|name| gx.cx.may_describe_topic(&self.session, name)));
            self.after = last;
        }

        let topics = gx.cx.metadata.image().topics_after(&self.after).take(JOB_TOPICS_MAX);
        let names: Vec<String> = topics.map(|topic| topic.name().into()).collect();
        if names.is_empty() {
            return true;
        }
        *gx.budget = gx.budget.saturating_sub(names.len());
        self.job = Some(spawn(gx.actions, move || Matches::find(&regex, names)));
        false
    }
}
