//! The driver's queue. The driver takes all queued items at once, which provides group commit.
//!
//! The callers bound its length: each holds a permit from the store's budget for its item.

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// A queue with many producers and one consumer.
pub(crate) struct Inbox<T> {
    state: Mutex<State<T>>,
}

struct State<T> {
    items: Vec<T>,
    /// The consumer, while it waits for the first item.
    consumer: Option<Waker>,
    closed: bool,
}

/// The consumer is gone; the item is returned.
#[derive(Debug)]
pub(crate) struct Closed<T>(pub(crate) T);

impl<T> Inbox<T> {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::new(State { items: Vec::new(), consumer: None, closed: false }) }
    }

    pub(crate) fn push(&self, item: T) -> Result<(), Closed<T>> {
        let mut state = self.lock();
        if state.closed {
            return Err(Closed(item));
        }
        state.items.push(item);
        let consumer = state.consumer.take();
        drop(state);
        if let Some(consumer) = consumer {
            consumer.wake();
        }
        Ok(())
    }

    /// Number of queued items.
    pub(crate) fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// Moves all queued items into `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        let mut state = self.lock();
        state.consumer = None;
        std::mem::swap(&mut state.items, into);
    }

    /// Waits until the queue is not empty.
    pub(crate) async fn filled(&self) {
        poll_fn(|context| {
            let mut state = self.lock();
            if !state.items.is_empty() {
                return Poll::Ready(());
            }
            state.consumer = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Rejects further items, and returns those still queued.
    pub(crate) fn close(&self) -> Vec<T> {
        let mut state = self.lock();
        state.closed = true;
        std::mem::take(&mut state.items)
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn the_consumer_gets_all_that_wait_in_order() {
        let inbox = Inbox::new();
        (0..5).for_each(|number| inbox.push(number).expect("it is open"));
        let mut taken = Vec::new();
        inbox.take(&mut taken);
        assert_eq!(taken, [0, 1, 2, 3, 4]);
    }

    #[tokio::test]
    async fn a_consumer_that_waits_is_woken() {
        let inbox = Arc::new(Inbox::new());
        let producer = inbox.clone();
        let pushing = std::thread::spawn(move || {
            while producer.lock().consumer.is_none() {
                std::thread::yield_now();
            }
            producer.push(1)
        });
        inbox.filled().await;
        assert_eq!(inbox.len(), 1);
        pushing.join().expect("no panic").expect("it is open");
    }

    #[test]
    fn a_closed_inbox_gives_back_what_waits_and_takes_no_more() {
        let inbox = Inbox::new();
        inbox.push(1).expect("it is open");
        assert_eq!(inbox.close(), [1]);
        assert_eq!(inbox.push(2).map_err(|Closed(item)| item), Err(2));
    }
}
