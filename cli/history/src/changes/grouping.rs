//! Decides which changes belong to one command. The store does not record that, so it follows from the user, the
//! program and the times.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;

use super::group::{ChangedObject, Group, GroupId};
use super::record::Record;
use crate::helm;
use crate::target::Target;
use crate::versions::Change;

/// The longest pause between two writes of one command.
pub(crate) const COMMAND_GAP: SignedDuration = SignedDuration::from_secs(3);
/// The longest pause while Helm waits for hooks or for pods.
const HELM_GAP: SignedDuration = SignedDuration::from_mins(15);

#[derive(Default)]
struct Command<'a> {
    records: Vec<&'a Record>,
    targets: BTreeSet<&'a Target>,
    /// The record of the Helm release on which the command works, and whether it still does.
    release: Option<(&'a Target, bool)>,
}

/// Groups changes that are sorted by revision. The result is newest first.
pub(crate) fn groups(records: &[Record], namespace: Option<&str>) -> Vec<Group> {
    let mut by_origin = BTreeMap::<(&str, &str), Vec<Command<'_>>>::new();
    for record in records {
        let commands = by_origin
            .entry((record.author.as_str(), record.agent.as_str()))
            .or_default();
        let continued = commands.pop_if(|command| command.continues_with(record));
        let mut command = continued.unwrap_or_default();
        command.add(record);
        commands.push(command);
    }
    let commands = by_origin.values().flatten();
    let mut groups: Vec<Group> = commands.filter_map(|command| command.group(namespace)).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.id.last));
    groups
}

fn starts_helm_operation(record: &Record) -> bool {
    record.after.as_ref().is_some_and(helm::is_in_progress)
}

impl<'a> Command<'a> {
    fn continues_with(&self, record: &Record) -> bool {
        let times = self.records.last().and_then(|last| last.time).zip(record.time);
        let is_within = |gap: SignedDuration| times.is_some_and(|(last, next)| next.duration_since(last) <= gap);
        match self.release {
            Some((release, true)) => {
                is_within(HELM_GAP) && (*release == record.target || !starts_helm_operation(record))
            }
            _ => {
                // A command either deletes or writes, and it changes each object once.
                let has_same_verb = self
                    .records
                    .last()
                    .is_some_and(|last| last.after.is_some() == record.after.is_some());
                let is_repeated = self.targets.contains(&record.target);
                is_within(COMMAND_GAP) && has_same_verb && !is_repeated && !starts_helm_operation(record)
            }
        }
    }

    fn add(&mut self, record: &'a Record) {
        let is_in_progress = starts_helm_operation(record);
        if is_in_progress || self.release.is_some_and(|(release, _)| *release == record.target) {
            self.release = Some((&record.target, is_in_progress));
        }
        self.records.push(record);
        self.targets.insert(&record.target);
    }

    fn group(&self, namespace: Option<&str>) -> Option<Group> {
        let (first, last) = (self.records.first()?, self.records.last()?);
        let (mut objects, mut indexes) = (Vec::<ChangedObject>::new(), BTreeMap::new());
        for record in &self.records {
            let index = *indexes.entry(&record.target).or_insert(objects.len());
            if index == objects.len() {
                objects.push(ChangedObject {
                    target: record.target.clone(),
                    change: if record.before.is_some() {
                        Change::Modified
                    } else {
                        Change::Created
                    },
                });
            }
            if record.after.is_none() {
                objects[index].change = Change::Deleted;
            } else if objects[index].change == Change::Deleted {
                objects[index].change = Change::Modified;
            }
        }
        Some(Group {
            id: GroupId {
                first: first.revision,
                last: last.revision,
                namespace: namespace.map(str::to_owned),
            },
            time: last.time,
            author: first.author.clone(),
            program: first.agent.split(['/', ' ']).next().unwrap_or_default().to_owned(),
            objects,
        })
    }
}
