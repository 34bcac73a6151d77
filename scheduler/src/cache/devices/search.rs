//! A backtracking search for devices that satisfy all requests of a pod on one node.

use k8s_openapi::api::resource::v1::DeviceConstraint;
use keelson_rules::quantity::Quantity;

use super::AllocationError;
use super::inventory::{Amounts, Inventory, Offered};
use super::request::Alternative;
use crate::limits::{DEVICE_SEARCH_STEPS_MAX, DEVICES_PER_CLAIM_MAX, DEVICES_PER_POD_MAX};
use crate::model::node::Node;

/// One request of an unallocated claim.
pub(super) struct Request<'a> {
    /// The claim's position among the pod's claims.
    pub claim: usize,
    pub constraints: &'a [DeviceConstraint],
    pub alternatives: Vec<Alternative<'a>>,
}

/// A device that an alternative could use.
#[derive(Clone)]
pub(super) struct Pick<'a> {
    pub request: &'a Request<'a>,
    pub alternative: &'a Alternative<'a>,
    pub offered: Offered<'a>,
    pub capacity: Vec<(&'a str, Quantity)>,
}

/// An alternative on this node: `count` of these candidates.
struct Choice<'a> {
    candidates: Vec<Pick<'a>>,
    count: usize,
}

struct Search<'a> {
    inventory: &'a Inventory<'a>,
    picked: Vec<Pick<'a>>,
    /// What `picked` uses.
    used: Amounts<'a>,
    steps_left: usize,
}

/// The first combination that fits, preferring earlier alternatives and devices.
pub(super) fn find<'a>(
    requests: impl Iterator<Item = &'a Request<'a>>,
    inventory: &'a Inventory<'a>,
    node: &Node,
) -> Result<Vec<Pick<'a>>, AllocationError> {
    let reachable = inventory.reachable_from(node);
    let mut search = Search {
        inventory,
        picked: Vec::new(),
        used: Vec::new(),
        steps_left: DEVICE_SEARCH_STEPS_MAX,
    };
    let mut choices = Vec::new();
    for request in requests {
        let each = request
            .alternatives
            .iter()
            .map(|alternative| search.choice(request, alternative, &reachable));
        choices.push(each.collect::<Result<Vec<_>, _>>()?);
    }
    match search.satisfy(&choices) {
        true => Ok(search.picked),
        false if search.steps_left == 0 => Err(AllocationError::TooComplex),
        false => Err(AllocationError::NoDevices),
    }
}

impl<'a> Search<'a> {
    fn choice(
        &self,
        request: &'a Request<'a>,
        alternative: &'a Alternative<'a>,
        reachable: &[Offered<'a>],
    ) -> Result<Choice<'a>, AllocationError> {
        let wants_all = alternative.spec.allocation_mode.as_deref() == Some("All");
        let (mut candidates, mut selected) = (Vec::new(), 0);
        for &offered in reachable {
            let Some(capacity) = alternative.consumed_capacity(offered) else {
                continue;
            };
            let pick = Pick {
                request,
                alternative,
                offered,
                capacity,
            };
            // Devices in use would otherwise take the selectors' allowance before the search reaches a free one.
            let is_available = alternative.tolerates(offered) && self.demand_if_allowed(&pick).is_some();
            if (is_available || wants_all) && alternative.selects(offered)? {
                selected += 1;
                candidates.extend(is_available.then_some(pick));
            }
        }
        let count = if wants_all {
            selected
        } else {
            usize::try_from(alternative.spec.count.unwrap_or(1)).unwrap_or(0)
        };
        Ok(Choice {
            candidates,
            count: count.max(1),
        })
    }

    fn satisfy(&mut self, requests: &[Vec<Choice<'a>>]) -> bool {
        let Some((choices, later)) = requests.split_first() else {
            return true;
        };
        choices
            .iter()
            .any(|choice| self.pick(&choice.candidates, choice.count, later))
    }

    /// Picks `count` of the candidates such that the `later` requests can be satisfied too.
    fn pick(&mut self, mut candidates: &[Pick<'a>], count: usize, later: &[Vec<Choice<'a>>]) -> bool {
        if count == 0 {
            return self.satisfy(later);
        }
        while candidates.len() >= count && self.steps_left > 0 {
            self.steps_left -= 1;
            let (pick, rest) = (&candidates[0], &candidates[1..]);
            if let Some(demand) = self.demand_if_allowed(pick) {
                let used_before = self.used.len();
                self.used.extend(demand);
                self.picked.push(pick.clone());
                if self.pick(rest, count - 1, later) {
                    return true;
                }
                self.picked.pop();
                self.used.truncate(used_before);
            }
            candidates = rest;
        }
        false
    }

    fn demand_if_allowed(&self, pick: &Pick<'a>) -> Option<Amounts<'a>> {
        let siblings: Vec<_> = self
            .picked
            .iter()
            .filter(|other| other.request.claim == pick.request.claim)
            .collect();
        let is_full = siblings.len() >= DEVICES_PER_CLAIM_MAX || self.picked.len() >= DEVICES_PER_POD_MAX;
        if is_full
            || !pick
                .request
                .constraints
                .iter()
                .all(|constraint| holds(constraint, pick, &siblings))
        {
            return None;
        }
        let id = pick.offered.id();
        if pick.alternative.admin_access {
            return siblings
                .iter()
                .all(|other| other.offered.id() != id)
                .then(Vec::new);
        }
        let is_first =
            !self.inventory.is_used(pick.offered) && self.used.iter().all(|(resource, _)| *resource != id);
        let demand = pick.offered.demand(&pick.capacity, is_first);
        let fits = demand.iter().all(|(resource, amount)| {
            let same = self.used.iter().filter(|(other, _)| other == resource);
            same.fold(*amount, |sum, (_, more)| sum.add(more)) <= self.inventory.remaining(resource)
        });
        fits.then_some(demand)
    }
}

/// Whether `matchAttribute` or `distinctAttribute` allows `pick` beside the other devices of its claim.
fn holds(constraint: &DeviceConstraint, pick: &Pick, siblings: &[&Pick]) -> bool {
    let applies = |pick: &Pick| pick.alternative.is_among(constraint.requests.as_deref());
    if !applies(pick) {
        return true;
    }
    let name = constraint
        .match_attribute
        .as_ref()
        .or(constraint.distinct_attribute.as_ref());
    let Some((name, value)) = name.and_then(|name| Some((name, pick.offered.attribute(name)?))) else {
        return false;
    };
    let mut others = siblings.iter().filter(|other| applies(other));
    others.all(|other| (other.offered.attribute(name) == Some(value)) == constraint.match_attribute.is_some())
}
