//! Decides whether a container that exited is restarted: by its own rules, then its own policy, then the pod's.

use isopod_spec::core::pod::restart::{RuleAction, action};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;

use super::{ContainerState, Phase, PodState, Role, each_container, spec};

/// The exit code of a container that was killed or lost.
const KILLED: i32 = 137;

impl PodState {
    fn declaration(&self, container: &ContainerState) -> Option<&Container> {
        each_container(spec(&self.pod)).map(|(declared, _)| declared).find(|own| own.name == container.name)
    }

    /// Whether `container` is started again after this exit code.
    pub fn restarts_after(&self, container: &ContainerState, exit_code: i32) -> bool {
        let Some(declared) = self.declaration(container) else { return false };
        let is_restarted = action(declared, exit_code).is_some()
            || match declared.restart_policy.as_deref() {
                Some("Always") => true,
                Some("OnFailure") => exit_code != 0,
                Some(_) => false,
                None => self.restarts(container.role, exit_code),
            };
        let is_finished_init = container.role == Role::Init && exit_code == 0;
        (is_restarted && !is_finished_init) || self.restart_all_trigger().is_some()
    }

    /// Whether `container` must not be started again even if the node interrupted it.
    pub fn is_single_run(&self, container: &ContainerState) -> bool {
        !self.restarts_after(container, KILLED)
    }

    /// The container whose exit matched a `RestartAllContainers` rule, and when its back-off ends.
    pub fn restart_all_trigger(&self) -> Option<(usize, Timestamp)> {
        let all = self.containers.iter().zip(each_container(spec(&self.pod))).enumerate();
        all.filter(|_| !self.is_ending()).find_map(|(index, (container, (declared, _)))| {
            let Phase::Terminated(end) = &container.phase else { return None };
            let until = container.crashes.wait(end.finished_at).map_or(Timestamp::MIN, |(_, until)| until);
            (action(declared, end.exit_code) == Some(RuleAction::RestartAll)).then_some((index, until))
        })
    }

    /// Resets all containers to run again in order, once a `RestartAllContainers` rule has stopped them.
    pub fn restart_all_if_due(&mut self, now: Timestamp) {
        let Some((trigger, _)) = self.restart_all_trigger().filter(|(_, until)| *until <= now) else {
            return;
        };
        let is_regular = |container: &ContainerState| container.role != Role::Ephemeral;
        if self.containers.iter().any(|container| is_regular(container) && container.occupies()) {
            return;
        }
        for (index, container) in self.containers.iter_mut().enumerate().filter(|(_, own)| is_regular(own)) {
            if let Phase::Terminated(end) =
                std::mem::replace(&mut container.phase, Phase::Waiting { blocked: None })
            {
                if index == trigger {
                    container.crashes.advance(end.finished_at, now);
                }
                container.last = Some(end);
            }
        }
    }
}
