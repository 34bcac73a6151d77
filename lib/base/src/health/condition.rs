//! A check that a daemon fails with a one-line reason, and the reading of that reason by a client.
//!
//! `/readyz` and `/healthz` list only the names of failed checks, as upstream does. `/readyz/NAME` gives the reason.

use std::sync::Arc;

use parking_lot::Mutex;

/// Characters of a reason; the rest is cut off.
const REASON_CHARS_MAX: usize = 400;

/// The state of one check, passing at first. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Condition(Arc<Mutex<Option<String>>>);

impl Condition {
    /// Fails the check. The reason should give the cause and the next step, and no secret.
    pub fn fail(&self, reason: impl AsRef<str>) {
        *self.0.lock() = Some(one_line(reason.as_ref()));
    }

    pub fn pass(&self) {
        *self.0.lock() = None;
    }

    /// The check to register with [`super::Checks`].
    pub fn check(&self) -> impl Fn() -> Result<(), String> + Send + Sync + use<> {
        let reason = self.0.clone();
        move || reason.lock().clone().map_or(Ok(()), Err)
    }
}

/// The names of the failed checks in the body of `/healthz`, `/livez` or `/readyz`.
pub fn failed_checks(body: &str) -> impl Iterator<Item = &str> {
    body.lines()
        .filter_map(|line| Some(line.strip_prefix("[-]")?.split_once(" failed")?.0))
}

/// The reason in the body of a single failed check, safe to print.
pub fn failure_reason(body: &str) -> String {
    one_line(body.strip_prefix("internal server error: ").unwrap_or(body))
}

fn one_line(text: &str) -> String {
    let printable = |char: char| if char.is_control() { ' ' } else { char };
    text.trim()
        .chars()
        .take(REASON_CHARS_MAX)
        .map(printable)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::{Checks, all, single};
    use super::*;

    #[test]
    fn client_reads_the_reason_as_one_bounded_line() {
        let condition = Condition::default();
        let checks = Checks::default().ready("routes", condition.check());
        condition.fail("no route\n\x1b[2Jto the node");
        let (_, list) = all("readyz", "", &checks);
        assert_eq!(failed_checks(&list).collect::<Vec<_>>(), ["routes"]);
        let reason = || failure_reason(&single("readyz", "routes", &checks).1);
        assert_eq!(reason(), "no route  [2Jto the node");
        condition.fail("é".repeat(70_000));
        assert_eq!(reason().chars().count(), REASON_CHARS_MAX);
        condition.pass();
        assert_eq!(all("readyz", "", &checks).1, "ok");
    }
}
