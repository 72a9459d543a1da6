//! One pass over waiting pods: a node for each, or the reason why there is none.
//!
//! Pods that want the same share what does not depend on load ([`Class`]), so a pass costs little more per pod than
//! comparing the nodes once. Pure: the same picture and pods give the same decisions.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::class::{Class, Move};
use super::picture::Picture;
use super::preemption::{self, Plan, Victim};
use super::refusal::{self, Hopes, Refusal};
use super::wants::Wants;
use crate::cache::ObjectKey;

/// A pod without a node.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) key: ObjectKey,
    pub(super) pod: Arc<Pod>,
    pub(super) wants: Arc<Wants>,
}

/// What a pass says about one pod.
#[derive(Debug, Clone)]
pub(super) enum Decision {
    /// It goes to this node.
    Bind(Arc<str>),
    /// No node can take it; `kept` is the node on which room is kept for it.
    Refuse { refusal: Refusal, kept: Option<Arc<str>> },
    /// It waits for others to leave this node.
    Preempt { node: Arc<str>, victims: Vec<Victim>, refusal: Refusal },
}

/// Decides about the pods in the given order. A decided pod counts on its node for those after it. Of equally good nodes
/// the first from `start` on is taken.
pub(super) fn pass(picture: &mut Picture, pods: &[Candidate], start: usize) -> Vec<Decision> {
    picture.thin_out();
    let mut pass = Pass { picture, classes: Vec::new(), moves: Vec::new() };
    let decide = |(number, pod)| pass.decide(pod, start.wrapping_add(number));
    pods.iter().enumerate().map(decide).collect()
}

struct Pass<'a> {
    picture: &'a mut Picture,
    /// The class of the last pod comes last.
    classes: Vec<Class>,
    moves: Vec<Move>,
}

impl Pass<'_> {
    fn decide(&mut self, pod: &Candidate, start: usize) -> Decision {
        let kept = self.picture.unreserve(&pod.key);
        let held = self.picture.held_by(pod);
        if held.is_some() {
            self.picture.unassume(&pod.key);
        }
        let own = held.or(kept);
        if own.is_some() {
            self.classes.clear();
        }
        let find = |class: &Class| own.filter(|slot| class.allows(*slot)).or_else(|| class.best(start));
        let mut class = self.class(pod);
        let decision = if let Some(slot) = find(&class) {
            self.bind(pod, &class, slot)
        } else if let Some(refusal) = class.known_refusal(self.moves.len()) {
            Decision::Refuse { refusal, kept: None }
        } else {
            let decision = self.insist(pod, &mut class, kept, find);
            let Decision::Refuse { refusal, kept: None } = &decision else {
                // The room that is kept has changed, and the others counted on it.
                self.classes.clear();
                return decision;
            };
            class.keep_refusal(self.moves.len(), refusal);
            decision
        };
        self.classes.push(class);
        decision
    }

    /// Decides about a pod that finds no free room. What is kept for pods that matter less is not in its way, but they
    /// lose it only on the node that it takes.
    fn insist(
        &mut self,
        pod: &Candidate,
        class: &mut Class,
        kept: Option<usize>,
        find: impl Fn(&Class) -> Option<usize>,
    ) -> Decision {
        let lower = self.picture.unreserve_below(pod.wants.priority);
        if lower.is_empty() {
            return self.refuse(pod, class, kept);
        }
        let mut class = Class::new(self.picture, class.wants.clone(), self.moves.len());
        let decision = match find(&class) {
            Some(slot) => self.bind(pod, &class, slot),
            None => self.refuse(pod, &mut class, kept),
        };
        let taken = match &decision {
            Decision::Bind(node) | Decision::Preempt { node, .. } => Some(&**node),
            Decision::Refuse { .. } => None,
        };
        self.picture.reserve_again(lower, taken);
        decision
    }

    fn bind(&mut self, pod: &Candidate, class: &Class, slot: usize) -> Decision {
        self.picture.assume(&pod.key, &pod.pod, slot, class.wants.clone());
        self.moves.push(Move { slot, pod: class.wants.clone() });
        Decision::Bind(self.picture.nodes()[slot].name.clone())
    }

    /// The class of a pod, taken out of the known ones, and up to date.
    fn class(&mut self, pod: &Candidate) -> Class {
        let is_same = |class: &Class| Arc::ptr_eq(&class.wants, &pod.wants) || class.wants == pod.wants;
        match self.classes.iter().rposition(is_same) {
            Some(position) => {
                let mut class = self.classes.swap_remove(position);
                class.follow(self.picture, &self.moves);
                class
            }
            None => Class::new(self.picture, pod.wants.clone(), self.moves.len()),
        }
    }

    fn refuse(&mut self, pod: &Candidate, class: &mut Class, kept: Option<usize>) -> Decision {
        if let Some(slot) = kept.filter(|slot| self.is_emptying(*slot, pod.wants.priority)) {
            let why = "not eligible due to a terminating pod on the nominated node.";
            let refusal = self.told(class, why);
            self.picture.reserve(&pod.key, slot, pod.wants.clone());
            return Decision::Refuse { refusal, kept: Some(self.picture.nodes()[slot].name.clone()) };
        }
        let refusal = if self.picture.existing() == 0 {
            self.told(class, "")
        } else if pod.wants.is_patient {
            self.told(class, "not eligible due to preemptionPolicy=Never.")
        } else {
            match preemption::find(self.picture, class) {
                Ok(plan) => return self.preempt(pod, class, plan),
                Err(reasons) => {
                    let why = refusal::listed(self.picture.existing(), &reasons);
                    self.told(class, &why)
                }
            }
        };
        Decision::Refuse { refusal, kept: None }
    }

    fn preempt(&mut self, pod: &Candidate, class: &Class, plan: Plan) -> Decision {
        let refusal = Refusal { hopes: Hopes::ANY, ..self.told(class, "") };
        for victim in &plan.victims {
            self.picture.expect_to_leave(&victim.key);
        }
        self.picture.reserve(&pod.key, plan.slot, pod.wants.clone());
        let node = self.picture.nodes()[plan.slot].name.clone();
        Decision::Preempt { node, victims: plan.victims, refusal }
    }

    /// True when pods of a lower priority are leaving the node because they were preempted.
    fn is_emptying(&self, slot: usize, priority: i32) -> bool {
        let mut pods = self.picture.pods_on(slot);
        pods.any(|(_, placed)| placed.wants.priority < priority && placed.is_preempted())
    }

    /// Why there is no node, and why nobody makes room.
    fn told(&self, class: &Class, preemption: &str) -> Refusal {
        let obstacles = class.all_obstacles(self.picture);
        let mut message = obstacles.message();
        if !preemption.is_empty() {
            message.push_str(" preemption: ");
            message.push_str(preemption);
        }
        Refusal { message: message.into(), hopes: obstacles.hopes() }
    }
}
