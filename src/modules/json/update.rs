//! Plans for updates: the locations that a path selects, checked before anything changes.
//!
//! Invariants: making a plan can fail but changes nothing, and applying a plan cannot fail. Locations are updated in
//! reverse document order, children before their parents, so that no update moves a location that is still to come.

use std::mem;

use redstart_store::call::CmdError;

use super::builder::Parsed;
use super::limits::{Budget, check_depth};
use super::node::Node;
use super::path::{Path, Step};
use super::view::{Json, JsonRef};

/// The matches of a path that a command is going to update.
#[derive(Debug)]
pub(super) struct Targets {
    /// The locations of all targets, one after the other.
    items: Vec<u32>,
    /// The targets in document order.
    targets: Vec<Target>,
    /// The number of matches, including those that are not targets.
    pub(super) match_count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Target {
    start: usize,
    end: usize,
    match_index: usize,
}

impl Targets {
    /// Finds the matches of `path` for which `accept` returns true.
    pub(super) fn find(
        root: JsonRef<'_>,
        path: &Path<'_>,
        budget: &mut Budget,
        accept: &mut dyn FnMut(Json<'_>) -> Result<bool, CmdError>,
    ) -> Result<Targets, CmdError> {
        let (mut items, mut targets, mut match_count) = (Vec::new(), Vec::new(), 0);
        path.for_each(root, budget, &mut |value, location, budget| {
            if accept(value.get())? {
                budget.charge_steps(location.len())?;
                targets.push(Target {
                    start: items.len(),
                    end: items.len() + location.len(),
                    match_index: match_count,
                });
                items.extend_from_slice(location);
            }
            match_count += 1;
            Ok(())
        })?;
        targets.sort_by_key(|target| &items[target.start..target.end]);
        Ok(Targets { items, targets, match_count })
    }

    pub(super) fn len(&self) -> usize {
        self.targets.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// Drops repeated targets and those inside another target.
    pub(super) fn keep_outermost(&mut self) {
        let items = &self.items;
        self.targets.dedup_by(|next, kept| items[next.start..next.end].starts_with(&items[kept.start..kept.end]));
    }

    /// Returns each target's position among the matches, and its location, in the order in which they must be updated.
    /// Repetitions of one location are adjacent and in the order of the matches.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &[u32])> {
        let location = |target: &Target| &self.items[target.start..target.end];
        let groups = self.targets.chunk_by(move |left, right| location(left) == location(right));
        groups.rev().flatten().map(move |target| (target.match_index, location(target)))
    }

    /// Checks that a value of the given depth and size may be written to every target.
    pub(super) fn check_value(&self, depth: usize, size: usize, budget: &mut Budget) -> Result<(), CmdError> {
        self.targets.iter().try_for_each(|target| check_depth(target.end - target.start, depth))?;
        budget.charge_copies(self.len(), size)
    }

    /// Calls `change` with each target. Returns the result for each match, or `None` if the match is not a target.
    pub(super) fn edit<T>(&self, root: &mut Node, mut change: impl FnMut(&mut Node) -> T) -> Vec<Option<T>> {
        let mut results: Vec<_> = (0..self.match_count).map(|_| None).collect();
        for (match_index, location) in self.iter() {
            root.edit(location, &mut |node| results[match_index] = Some(change(node)));
        }
        results
    }
}

/// When JSON.SET writes its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetCondition {
    Always,
    IfAbsent,
    IfPresent,
}

/// Where JSON.SET, JSON.MSET or JSON.MERGE writes its value.
#[derive(Debug)]
pub(super) enum SetPlan<'p> {
    Nothing,
    /// The match of a static path.
    One(Vec<u32>),
    Many(Targets),
    /// A new member of the object at the location.
    Add(Vec<u32>, &'p [u8]),
}

/// The values that a `SetPlan` has replaced.
pub(super) struct Replaced(Vec<Node>);

impl<'p> SetPlan<'p> {
    /// Plans to replace the matches of `path`. A static path without a match may name a new member of an object.
    #[inline]
    pub(super) fn new(
        root: JsonRef<'_>,
        path: &'p Path<'_>,
        value: &Parsed,
        condition: SetCondition,
        budget: &mut Budget,
    ) -> Result<SetPlan<'p>, CmdError> {
        let Some(steps) = path.steps() else {
            let mut plan = SetPlan::for_dynamic_path(root, path, condition, budget)?;
            if let SetPlan::Many(targets) = &mut plan {
                targets.keep_outermost();
                targets.check_value(value.depth, value.node.as_ref().size(), budget)?;
            }
            return Ok(plan);
        };
        let step_count = steps.len();
        let (mut current, mut location) = (Some(root), Vec::with_capacity(step_count));
        let mut last = None;
        for step in steps {
            last = Some((current, step));
            current = current.and_then(|parent| step.select(parent)).map(|(item, child)| {
                location.push(item as u32);
                child
            });
        }
        let plan = match (current, condition, last) {
            (Some(_), SetCondition::IfAbsent, _) | (None, SetCondition::IfPresent, _) => return Ok(SetPlan::Nothing),
            (Some(_), ..) => SetPlan::One(location),
            (None, _, Some((Some(parent), Step::Name(name)))) if matches!(parent.get(), Json::Object(_)) => {
                SetPlan::Add(location, name)
            }
            (None, _, Some((_, Step::Index(_)))) => return Err(CmdError::Fixed("ERR array index out of range")),
            (None, ..) => return Ok(SetPlan::Nothing),
        };
        check_depth(step_count, value.depth)?;
        Ok(plan)
    }

    /// Plans to apply a merge patch. Unlike a replacement, a patch also applies to matches inside other matches.
    pub(super) fn for_merge(
        root: JsonRef<'_>,
        path: &'p Path<'_>,
        patch: &Parsed,
        budget: &mut Budget,
    ) -> Result<SetPlan<'p>, CmdError> {
        if path.steps().is_some() {
            return SetPlan::new(root, path, patch, SetCondition::Always, budget);
        }
        let plan = SetPlan::for_dynamic_path(root, path, SetCondition::Always, budget)?;
        if let SetPlan::Many(targets) = &plan {
            targets.check_value(patch.depth, patch.node.as_ref().size(), budget)?;
        }
        Ok(plan)
    }

    fn for_dynamic_path(
        root: JsonRef<'_>,
        path: &Path<'_>,
        condition: SetCondition,
        budget: &mut Budget,
    ) -> Result<SetPlan<'p>, CmdError> {
        if condition != SetCondition::IfAbsent {
            let targets = Targets::find(root, path, budget, &mut |_| Ok(true))?;
            if !targets.is_empty() {
                return Ok(SetPlan::Many(targets));
            } else if condition == SetCondition::IfPresent {
                return Ok(SetPlan::Nothing);
            }
        }
        Err(CmdError::Fixed("ERR wrong static path: only a path of single names and indexes can add a member"))
    }

    pub(super) fn is_nothing(&self) -> bool {
        matches!(self, SetPlan::Nothing)
    }

    #[inline]
    pub(super) fn set(&self, root: &mut Node, value: Node) {
        match self {
            SetPlan::Nothing => {}
            SetPlan::One(location) => root.replace(location, value),
            SetPlan::Many(targets) => targets.iter().for_each(|(_, location)| root.replace(location, value.clone())),
            SetPlan::Add(location, name) => {
                let mut value = Some(value);
                root.edit(location, &mut |object| {
                    object.as_tree().push_member(name, value.take().expect("only one object is edited"));
                });
            }
        }
    }

    pub(super) fn merge(&self, root: &mut Node, patch: Node) {
        match self {
            SetPlan::One(location) => root.edit(location, &mut |node| node.merge(patch.as_ref())),
            SetPlan::Many(targets) => drop(targets.edit(root, |node| node.merge(patch.as_ref()))),
            // As in RedisJSON, a new member gets the patch itself, including its nulls.
            SetPlan::Nothing | SetPlan::Add(..) => self.set(root, patch),
        }
    }

    /// Returns the locations whose values the plan replaces.
    fn replaced_locations(&self) -> Vec<&[u32]> {
        match self {
            SetPlan::Nothing | SetPlan::Add(..) => Vec::new(),
            SetPlan::One(location) => vec![location],
            SetPlan::Many(targets) => targets.iter().map(|(_, location)| location).collect(),
        }
    }

    /// Works like `set`, but returns what `undo` needs to restore the document.
    pub(super) fn set_reversibly(&self, root: &mut Node, value: &Node) -> Replaced {
        if let SetPlan::Add(..) = self {
            self.set(root, value.clone());
        }
        let mut replaced = Vec::new();
        for location in self.replaced_locations() {
            root.edit(location, &mut |node| replaced.push(mem::replace(node, value.clone())));
        }
        Replaced(replaced)
    }

    pub(super) fn undo(&self, root: &mut Node, replaced: Replaced) {
        if let SetPlan::Add(location, _) = self {
            root.edit(location, &mut |object| {
                let tree = object.as_tree();
                tree.remove(tree.items.len() - 1);
            });
        }
        for (location, value) in self.replaced_locations().into_iter().zip(replaced.0) {
            root.replace(location, value);
        }
    }
}
