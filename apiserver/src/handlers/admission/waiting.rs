//! Limits the requests that wait for one webhook to half of the write limit, so that a hanging webhook cannot block
//! unrelated writes. Requests over the limit receive 429.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use keelson_machinery::Status;
use parking_lot::Mutex;

/// How many wait for each webhook.
#[derive(Debug)]
pub struct Waiting {
    /// 0: no limit.
    most: usize,
    /// The webhooks with calls in flight. The lock is held only for map access.
    by_webhook: Mutex<HashMap<String, usize>>,
}

/// One that waits, for as long as this lives.
#[derive(Debug)]
pub struct Waiter<'a> {
    waiting: &'a Waiting,
    webhook: &'a str,
}

impl Waiting {
    /// `writes`: places that writes have; 0: any number.
    pub fn new(writes: usize) -> Self {
        Self {
            most: writes.div_ceil(2),
            by_webhook: Mutex::default(),
        }
    }

    /// Joins those that wait for a webhook, which is known by its key.
    ///
    /// # Errors
    /// 429 where there are too many.
    pub fn join<'a>(&'a self, webhook: &'a str) -> Result<Waiter<'a>, Status> {
        let mut by_webhook = self.by_webhook.lock();
        let count = by_webhook.entry(webhook.to_owned()).or_default();
        if self.most > 0 && *count >= self.most {
            let message =
                format!("{count} requests are already waiting for webhook {webhook}, please try again later");
            return Err(Status::too_many_requests(message, 1));
        }
        *count += 1;
        Ok(Waiter {
            waiting: self,
            webhook,
        })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut by_webhook = self.waiting.by_webhook.lock();
        if let Entry::Occupied(mut count) = by_webhook.entry(self.webhook.to_owned()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_webhook_holds_up_half_of_all_writes() {
        let waiting = Waiting::new(5);
        let mut waiters: Vec<Waiter<'_>> = (0..3).map(|_| waiting.join("dead").unwrap()).collect();
        let refused = waiting.join("dead").unwrap_err();
        assert_eq!(
            (refused.code, refused.details["retryAfterSeconds"].as_u64()),
            (429, Some(1))
        );
        assert!(waiting.join("other").is_ok());
        waiters.pop();
        waiters.push(waiting.join("dead").unwrap());
        drop(waiters);
        assert!(waiting.by_webhook.lock().is_empty());
        let unlimited = Waiting::new(0);
        let waiters: Vec<_> = (0..1_000).map(|_| unlimited.join("dead")).collect();
        assert!(waiters.iter().all(Result::is_ok));
    }
}
