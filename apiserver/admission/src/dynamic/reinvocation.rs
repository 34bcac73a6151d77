//! Tracks which mutating webhooks and policies run again after a later one changed the object.

use std::collections::HashSet;

use serde_json::Value;

/// Keeps count over the two rounds of one write. Webhooks and policies have one each.
///
/// In the second round only those are asked that want it (`reinvocationPolicy: IfNeeded`), were asked in the first, and
/// did not see the object as it is now.
#[derive(Clone, Debug, Default)]
pub struct Reinvocation {
    second: bool,
    /// Asked and willing, and nothing has changed since.
    asked: HashSet<String>,
    /// Asked and willing, and something has changed since.
    outdated: HashSet<String>,
    /// The object as the first round left it.
    output: Value,
}

impl Reinvocation {
    /// Whether to invoke it in this round.
    pub fn takes(&self, key: &str) -> bool {
        !self.second || self.outdated.contains(key)
    }

    /// Records an invocation.
    pub fn asked(&mut self, key: String, changed: bool, if_needed: bool) {
        if changed {
            self.outdate_all();
        }
        if if_needed {
            self.outdated.remove(&key);
            self.asked.insert(key);
        }
    }

    /// All that were asked and are willing will be asked again.
    pub(crate) fn outdate_all(&mut self) {
        self.outdated.extend(self.asked.drain());
    }

    /// The first round is over.
    pub fn end_round(&mut self, object: &Value) {
        self.output = object.clone();
    }

    /// The second round begins; others may have changed the object meanwhile.
    pub fn start_again(&mut self, object: &Value) {
        self.second = true;
        if self.output != *object {
            self.outdate_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_those_are_asked_again_that_others_have_outdated() {
        let mut rounds = Reinvocation::default();
        for (key, changed, if_needed) in [
            ("first", false, true),
            ("never", false, false),
            ("changes", true, true),
            ("last", false, true),
        ] {
            assert!(rounds.takes(key));
            rounds.asked(key.to_owned(), changed, if_needed);
        }
        rounds.end_round(&json!(1));
        rounds.start_again(&json!(1));
        let again = ["first", "never", "changes", "last", "new"].map(|key| rounds.takes(key));
        assert_eq!(again, [true, false, false, false, false]);
        rounds.start_again(&json!(2));
        assert!(rounds.takes("last") && !rounds.takes("never"));
    }
}
