//! The order in which signing requests are handled: the requesters take turns, each with its newest request.
//!
//! A worker replaces a request that takes too long, so its older ones are probably abandoned.

use std::collections::VecDeque;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest as Csr;

/// Several times the add-ons of a worker. Older requests are forgotten.
const REQUESTS_PER_REQUESTER_MAX: usize = 32;

#[derive(Default)]
pub(super) struct SigningQueue(VecDeque<VecDeque<Csr>>);

impl SigningQueue {
    pub(super) fn push(&mut self, csr: Csr) {
        let is_own = |requests: &&mut VecDeque<Csr>| requests[0].spec.username == csr.spec.username;
        match self.0.iter_mut().find(is_own) {
            Some(requests) => {
                requests.retain(|other| other.metadata.name != csr.metadata.name);
                requests.push_front(csr);
                requests.truncate(REQUESTS_PER_REQUESTER_MAX);
            }
            None => self.0.push_back(VecDeque::from([csr])),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Csr> {
        let mut requests = self.0.pop_front()?;
        let newest = requests.pop_front();
        if !requests.is_empty() {
            self.0.push_back(requests);
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_requests_of_one_worker_delay_anothers_by_one_turn() {
        let mut queue = SigningQueue::default();
        for (user, number) in (0..1000).map(|number| ("a", number)).chain([("b", 0)]) {
            let mut csr = Csr::default();
            csr.metadata.name = Some(format!("{user}{number}"));
            csr.spec.username = Some(user.to_owned());
            queue.push(csr);
        }
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop()?.metadata.name));
        assert_eq!(order[..3], ["a999", "b0", "a998"]);
        assert_eq!(order.len(), REQUESTS_PER_REQUESTER_MAX + 1);
    }
}
