//! One scheduling pass: finds a node for each pending pod, or the reason why none fits.
//!
//! Pods with equal requirements share results ([`Class`]), so a pod costs little more than one comparison of the nodes.
//! In a large cluster that compares only a [`crate::sample`]. A pass is deterministic.

use std::sync::Arc;

use crate::cache::SchedulerCache;
use crate::class::{Class, Move};
use crate::fit_error::{self, ClusterEvents, FitError};
use crate::preemption::{self, Plan, Victim};
use crate::requirements::Candidate;

/// The decision about one pod.
#[derive(Debug, Clone)]
pub(super) enum Decision {
    /// Bind it to this node.
    Bind(Arc<str>),
    /// No node is feasible; `kept` is its nominated node, if any.
    Refuse { fit_error: FitError, kept: Option<Arc<str>> },
    /// Preempt these victims on this node, and wait for them to terminate.
    Preempt { node: Arc<str>, victims: Vec<Victim>, fit_error: FitError },
}

/// Decides about the pods in the given order. A placed pod counts on its node for the later ones. Ties go to the first
/// node from `start` on.
pub(super) fn pass(cache: &mut SchedulerCache, pods: &[Candidate], start: usize) -> Vec<Decision> {
    cache.evict_unused();
    let mut pass = Pass { cache, classes: Vec::new(), moves: Vec::new() };
    let decide = |(number, pod)| pass.decide(pod, start.wrapping_add(number));
    pods.iter().enumerate().map(decide).collect()
}

struct Pass<'a> {
    cache: &'a mut SchedulerCache,
    /// The most recently used class is last.
    classes: Vec<Class>,
    moves: Vec<Move>,
}

impl Pass<'_> {
    fn decide(&mut self, pod: &Candidate, start: usize) -> Decision {
        let kept = self.cache.unreserve(&pod.key);
        let held = self.cache.held_by(pod);
        if held.is_some() {
            self.cache.unassume(&pod.key);
        }
        let own = held.or(kept);
        if own.is_some() {
            self.classes.clear();
        }
        let find = |class: &Class| own.filter(|slot| class.allows(*slot)).or_else(|| class.best(start));
        let mut class = match own {
            Some(_) => Class::new(self.cache, pod.requirements.clone(), self.moves.len()),
            None => self.class(pod, start),
        };
        let decision = if let Some(slot) = find(&class) {
            self.bind(pod, &class, slot)
        } else if let Some(fit_error) = class.cached_fit_error(self.moves.len()) {
            Decision::Refuse { fit_error, kept: None }
        } else {
            let decision = self.decide_without_room(pod, &mut class, kept, find);
            let Decision::Refuse { fit_error, kept: None } = &decision else {
                // The reservations have changed, which invalidates the other classes.
                self.classes.clear();
                return decision;
            };
            class.cache_fit_error(self.moves.len(), fit_error);
            decision
        };
        self.classes.push(class);
        decision
    }

    /// Decides about a pod that fits nowhere. Reservations of lower-priority pods are ignored, but are cancelled only
    /// on the node that it takes.
    fn decide_without_room(
        &mut self,
        pod: &Candidate,
        class: &mut Class,
        kept: Option<usize>,
        find: impl Fn(&Class) -> Option<usize>,
    ) -> Decision {
        let lower = self.cache.unreserve_below(pod.requirements.priority);
        if lower.is_empty() {
            return self.refuse(pod, class, kept);
        }
        let mut class = Class::new(self.cache, class.requirements.clone(), self.moves.len());
        let decision = match find(&class) {
            Some(slot) => self.bind(pod, &class, slot),
            None => self.refuse(pod, &mut class, kept),
        };
        let taken = match &decision {
            Decision::Bind(node) | Decision::Preempt { node, .. } => Some(&**node),
            Decision::Refuse { .. } => None,
        };
        self.cache.reserve_again(lower, taken);
        decision
    }

    fn bind(&mut self, pod: &Candidate, class: &Class, slot: usize) -> Decision {
        self.cache.assume(&pod.key, &pod.pod, slot, class.requirements.clone());
        self.moves.push(Move { slot, pod: class.requirements.clone() });
        Decision::Bind(self.cache.nodes()[slot].name.clone())
    }

    /// Takes the pod's class out of `classes` and updates it. It is a sample only if the sample has a feasible node.
    fn class(&mut self, pod: &Candidate, start: usize) -> Class {
        let is_same = |class: &Class| {
            Arc::ptr_eq(&class.requirements, &pod.requirements) || class.requirements == pod.requirements
        };
        if let Some(position) = self.classes.iter().rposition(is_same) {
            let mut class = self.classes.swap_remove(position);
            class.follow(self.cache, &self.moves);
            if class.take_use() {
                return class;
            }
        }
        let seen = self.moves.len();
        Class::sample(self.cache, &pod.requirements, seen, start)
            .and_then(|mut class| class.take_use().then_some(class))
            .unwrap_or_else(|| Class::new(self.cache, pod.requirements.clone(), seen))
    }

    fn refuse(&mut self, pod: &Candidate, class: &mut Class, kept: Option<usize>) -> Decision {
        if let Some(slot) = kept.filter(|slot| self.is_emptying(*slot, pod.requirements.priority)) {
            let why = "not eligible due to a terminating pod on the nominated node.";
            let fit_error = self.explain(class, why);
            self.cache.reserve(&pod.key, slot, pod.requirements.clone());
            return Decision::Refuse { fit_error, kept: Some(self.cache.nodes()[slot].name.clone()) };
        }
        let fit_error = if self.cache.existing() == 0 {
            self.explain(class, "")
        } else if pod.requirements.never_preempts {
            self.explain(class, "not eligible due to preemptionPolicy=Never.")
        } else {
            match preemption::find(self.cache, class) {
                Ok(plan) => return self.preempt(pod, class, plan),
                Err(reasons) => {
                    let why = fit_error::listed(self.cache.existing(), &reasons);
                    self.explain(class, &why)
                }
            }
        };
        Decision::Refuse { fit_error, kept: None }
    }

    fn preempt(&mut self, pod: &Candidate, class: &Class, plan: Plan) -> Decision {
        let fit_error = FitError { retry_on: ClusterEvents::ANY, ..self.explain(class, "") };
        for victim in &plan.victims {
            self.cache.mark_victim(&victim.key);
        }
        self.cache.reserve(&pod.key, plan.slot, pod.requirements.clone());
        let node = self.cache.nodes()[plan.slot].name.clone();
        Decision::Preempt { node, victims: plan.victims, fit_error }
    }

    /// True when pods of a lower priority are leaving the node because they were preempted.
    fn is_emptying(&self, slot: usize, priority: i32) -> bool {
        let mut pods = self.cache.pods_on(slot);
        pods.any(|(_, placed)| placed.requirements.priority < priority && placed.is_preempted())
    }

    /// Builds the error that says why no node is feasible and why preemption does not help.
    fn explain(&self, class: &Class, preemption: &str) -> FitError {
        let obstacles = class.all_obstacles(self.cache);
        let mut message = obstacles.message();
        if !preemption.is_empty() {
            message.push_str(" preemption: ");
            message.push_str(preemption);
        }
        if let Some(sentence) = class.lost_volume(self.cache) {
            message = format!("{message} {sentence}");
        }
        FitError { message: message.into(), retry_on: obstacles.retry_on() }
    }
}
