//! Matches replies from other threads to the tasks that wait for them.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// One core's outstanding requests to other threads, by number.
#[derive(Debug)]
pub struct PendingReplies<T> {
    /// The requests that still await their reply, by number.
    open: RefCell<HashMap<u64, ReplySlot<T>>>,
    next: Cell<u64>,
}

#[derive(Debug)]
struct ReplySlot<T> {
    reply: Option<T>,
    waker: Option<Waker>,
}

/// One outstanding request. Dropping it stops waiting for the reply.
#[derive(Debug)]
pub struct PendingReply<'a, T> {
    replies: &'a PendingReplies<T>,
    /// The request's number, which is never reused.
    pub number: u64,
}

impl<T> PendingReplies<T> {
    pub fn new() -> PendingReplies<T> {
        PendingReplies { open: RefCell::default(), next: Cell::new(0) }
    }

    /// Registers a request. Send its number along to the other thread.
    pub fn open(&self) -> PendingReply<'_, T> {
        let number = self.next.get();
        self.next.set(number + 1);
        self.open.borrow_mut().insert(number, ReplySlot { reply: None, waker: None });
        PendingReply { replies: self, number }
    }

    /// Wakes the task that waits for this reply, or returns the reply if none does any more.
    pub fn deliver(&self, number: u64, reply: T) -> Result<(), T> {
        match self.open.borrow_mut().get_mut(&number) {
            None => Err(reply),
            Some(slot) => {
                slot.reply = Some(reply);
                slot.waker.take().into_iter().for_each(Waker::wake);
                Ok(())
            }
        }
    }
}

impl<T> Default for PendingReplies<T> {
    fn default() -> PendingReplies<T> {
        PendingReplies::new()
    }
}

impl<T> PendingReply<'_, T> {
    /// Waits for the reply.
    pub async fn received(&self) -> T {
        poll_fn(|context| {
            let mut open = self.replies.open.borrow_mut();
            let slot = open.get_mut(&self.number);
            let slot = slot.expect("it stays for as long as this does");
            if let Some(reply) = slot.reply.take() {
                return Poll::Ready(reply);
            }
            slot.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl<T> Drop for PendingReply<'_, T> {
    fn drop(&mut self) {
        self.replies.open.borrow_mut().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    #[test]
    fn each_question_gets_its_own_reply_and_a_dropped_one_gets_none() {
        let replies = PendingReplies::new();
        let (one, other) = (replies.open(), replies.open());
        let number = other.number;
        assert_ne!(one.number, number);
        let mut context = Context::from_waker(Waker::noop());
        {
            let mut waiting = pin!(one.received());
            assert!(waiting.as_mut().poll(&mut context).is_pending());
            assert_eq!(replies.deliver(one.number, "one"), Ok(()));
            assert_eq!(waiting.poll(&mut context), Poll::Ready("one"));
        }
        drop(other);
        assert_eq!(replies.deliver(number, "late"), Err("late"));
        drop(one);
        assert!(replies.open.borrow().is_empty());
    }
}
