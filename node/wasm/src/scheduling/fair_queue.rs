//! The run queue of a background pool: weighted fair queuing between containers, round-robin between the flows of each.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use isopod_retry::nanos;

use super::account::CpuAccount;

/// Separates callers, so that none waits for another's backlog, and new tasks from started ones, so that neither starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Flow {
    pub(super) caller: Option<IpAddr>,
    pub(super) is_new: bool,
}

type Flows<T> = VecDeque<(Flow, VecDeque<T>)>;

/// Searches are linear in the number of runnable containers and flows, which the node's instance limit bounds.
pub(super) struct FairQueue<T> {
    /// Which of an account's virtual times this queue uses.
    pool: usize,
    /// The virtual time of the last container served. A container that was idle resumes here, so idling earns no credit.
    now: u64,
    containers: VecDeque<(Arc<CpuAccount>, Flows<T>)>,
}

/// Advances a container's virtual time by a time slice in `pool`.
pub(super) fn charge(account: &CpuAccount, pool: usize, slice: Duration) {
    // The factor keeps short slices of large containers from rounding to 0.
    account.virtual_time[pool].fetch_add(nanos(slice).saturating_mul(16) / account.shares(), Relaxed);
}

impl<T> FairQueue<T> {
    pub(super) fn new(pool: usize) -> Self {
        Self { pool, now: 0, containers: VecDeque::new() }
    }

    pub(super) fn push(&mut self, account: &Arc<CpuAccount>, flow: Flow, task: T) {
        let Some((_, flows)) = self.containers.iter_mut().find(|(other, _)| Arc::ptr_eq(other, account))
        else {
            account.virtual_time[self.pool].fetch_max(self.now, Relaxed);
            return self.containers.push_back((account.clone(), [(flow, [task].into())].into()));
        };
        match flows.iter_mut().find(|(other, _)| *other == flow) {
            Some((_, tasks)) => tasks.push_back(task),
            None => flows.push_back((flow, [task].into())),
        }
    }

    /// The next task of the container with the least virtual time.
    pub(super) fn pop(&mut self) -> Option<T> {
        let times = self.containers.iter().map(|(account, _)| account.virtual_time[self.pool].load(Relaxed));
        let (time, index) = times.zip(0..).min()?;
        self.now = self.now.max(time);
        let (account, mut flows) = self.containers.remove(index)?;
        let (flow, mut tasks) = flows.pop_front()?;
        let task = tasks.pop_front();
        if !tasks.is_empty() {
            flows.push_back((flow, tasks));
        }
        if !flows.is_empty() {
            self.containers.push_back((account, flows));
        }
        task
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED: Flow = Flow { caller: None, is_new: false };

    #[test]
    fn containers_share_by_their_cpu_requests_and_idling_earns_no_credit() {
        let accounts = [1000, 250, 250].map(|request| Arc::new(CpuAccount::new(None, Some(request))));
        let mut queue = FairQueue::new(0);
        let mut slices_after_adding = |container: usize, tasks| {
            (0..tasks).for_each(|_| queue.push(&accounts[container], STARTED, container));
            let mut slices = [0_u32; 3];
            for _ in 0..600 {
                let next = queue.pop().unwrap();
                slices[next] += 1;
                charge(&accounts[next], 0, Duration::from_millis(2));
                queue.push(&accounts[next], STARTED, next);
            }
            slices.map(|count| (count + 5) / 10)
        };
        assert_eq!(slices_after_adding(0, 1), [60, 0, 0]);
        assert_eq!(slices_after_adding(1, 400), [48, 12, 0]);
        assert_eq!(slices_after_adding(2, 1), [40, 10, 10]);
    }

    #[test]
    fn no_flow_waits_for_the_backlog_of_another() {
        let (mut queue, account) = (FairQueue::new(0), Arc::default());
        let new = |number| Flow { caller: Some(IpAddr::from([127, 42, 0, number])), is_new: true };
        for (flow, name, count) in [(STARTED, 's', 3), (new(1), 'a', 5), (new(2), 'b', 1)] {
            (0..count).for_each(|_| queue.push(&account, flow, name));
        }
        assert_eq!(std::iter::from_fn(|| queue.pop()).collect::<String>(), "sabsasaaa");
    }
}
