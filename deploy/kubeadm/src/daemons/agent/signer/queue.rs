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
    /// Adds a requester's newest request. It replaces an earlier version of itself.
    pub(super) fn push(&mut self, csr: Csr) {
        let requests = self.of_requester(&csr);
        requests.retain(|other| other.metadata.name != csr.metadata.name);
        requests.push_front(csr);
        requests.truncate(REQUESTS_PER_REQUESTER_MAX);
    }

    /// Adds older requests behind their requesters' others. They replace no later version of themselves.
    pub(super) fn append(&mut self, older: Self) {
        for csr in older.0.into_iter().flatten() {
            let requests = self.of_requester(&csr);
            let is_new = requests
                .iter()
                .all(|other| other.metadata.name != csr.metadata.name);
            if is_new && requests.len() < REQUESTS_PER_REQUESTER_MAX {
                requests.push_back(csr);
            }
        }
    }

    pub(super) fn pop(&mut self) -> Option<Csr> {
        let mut requests = self.0.pop_front()?;
        let newest = requests.pop_front();
        if !requests.is_empty() {
            self.0.push_back(requests);
        }
        newest
    }

    /// The requests of `csr`'s requester. The caller must not leave them empty.
    fn of_requester(&mut self, csr: &Csr) -> &mut VecDeque<Csr> {
        let is_own = |requests: &VecDeque<Csr>| requests[0].spec.username == csr.spec.username;
        match self.0.iter().position(is_own) {
            Some(position) => &mut self.0[position],
            None => self.0.push_back_mut(VecDeque::new()),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn request(user: &str, name: &str) -> Csr {
        let mut csr = Csr::default();
        csr.metadata.name = Some(name.to_owned());
        csr.spec.username = Some(user.to_owned());
        csr
    }

    #[test]
    fn many_requests_of_one_worker_delay_anothers_by_one_turn() {
        let mut queue = SigningQueue::default();
        for (user, number) in (0..1000).map(|number| ("a", number)).chain([("b", 0)]) {
            queue.push(request(user, &format!("{user}{number}")));
        }
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop()?.metadata.name));
        assert_eq!(order[..3], ["a999", "b0", "a998"]);
        assert_eq!(order.len(), REQUESTS_PER_REQUESTER_MAX + 1);
    }

    #[test]
    fn appended_requests_come_last_and_replace_no_later_version() {
        let (mut queue, mut older) = (SigningQueue::default(), SigningQueue::default());
        for csr in [request("a", "a1"), request("a", "a2"), request("b", "b1")] {
            older.push(csr);
        }
        let mut updated = request("a", "a2");
        updated.metadata.resource_version = Some("2".to_owned());
        queue.push(updated.clone());
        queue.append(older);
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
        assert_eq!(order, [updated, request("b", "b1"), request("a", "a1")]);
    }
}
