//! Waiting for something that expires by the wall clock, such as a token or a certificate.

use std::time::{Duration, SystemTime};

/// How soon a jump of the wall clock is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Sleeps for `delay`, but ends early if the wall clock jumps ahead: after a correction or when a virtual machine resumes.
pub async fn sleep_on_both_clocks(delay: Duration) {
    sleep(delay, SystemTime::now).await;
}

async fn sleep(delay: Duration, wall_clock: impl Fn() -> SystemTime) {
    let end = wall_clock().checked_add(delay);
    let _ = tokio::time::timeout(delay, async {
        while end.is_none_or(|end| wall_clock() < end) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn ends_after_a_jump_of_the_wall_clock() {
        let hour = Duration::from_secs(3600);
        for (jump, is_due) in [(hour / 2, false), (hour * 2, true)] {
            let now = Cell::new(SystemTime::UNIX_EPOCH);
            let sleeping = std::pin::pin!(sleep(hour, || now.replace(now.get() + jump)));
            let state = sleeping.poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(state.is_ready(), is_due, "{jump:?}");
        }
    }
}
