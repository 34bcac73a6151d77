//! A claim's requests, resolved against their device classes.

use k8s_openapi::api::resource::v1::{
    DeviceCapacity, DeviceClass, DeviceRequest, DeviceSelector, DeviceSubRequest,
};
use keelson_rules::field::Field;
use keelson_rules::quantity::Quantity;
use keelson_rules::{devices as rules, taints};

use super::inventory::Offered;
use super::selector::{Selector, Selectors};
use super::{AllocationError, Devices};

/// One way to satisfy a request: its `exactly`, or an entry of its `firstAvailable`.
pub(super) struct Alternative<'a> {
    /// `request` or `request/subrequest`.
    pub name: String,
    pub spec: DeviceSubRequest,
    pub admin_access: bool,
    pub class: &'a DeviceClass,
    selectors: Vec<Selector>,
    state: &'a Devices,
}

/// The alternatives of a request, best first.
pub(super) fn alternatives<'a>(
    request: &'a DeviceRequest,
    state: &'a Devices,
    selectors: &Selectors<'_>,
) -> Result<Vec<Alternative<'a>>, AllocationError> {
    let resolve =
        |name, spec, own, admin_access| Alternative::new(state, selectors, name, spec, own, admin_access);
    let exact = request.exactly.iter().map(|exact| {
        let spec = DeviceSubRequest {
            allocation_mode: exact.allocation_mode.clone(),
            capacity: exact.capacity.clone(),
            count: exact.count,
            device_class_name: exact.device_class_name.clone(),
            tolerations: exact.tolerations.clone(),
            ..DeviceSubRequest::default()
        };
        resolve(
            request.name.clone(),
            spec,
            &exact.selectors,
            exact.admin_access == Some(true),
        )
    });
    let listed = request.first_available.iter().flatten();
    exact
        .chain(listed.map(|sub| {
            resolve(
                format!("{}/{}", request.name, sub.name),
                sub.clone(),
                &sub.selectors,
                false,
            )
        }))
        .collect()
}

impl<'a> Alternative<'a> {
    /// `own` are the selectors of the request.
    pub(super) fn new(
        state: &'a Devices,
        selectors: &Selectors<'_>,
        name: String,
        spec: DeviceSubRequest,
        own: &'a Option<Vec<DeviceSelector>>,
        admin_access: bool,
    ) -> Result<Self, AllocationError> {
        let Some(class) = state.classes.get(spec.device_class_name.as_str()) else {
            return Err(AllocationError::NoClass {
                request: name,
                class: spec.device_class_name,
            });
        };
        let of_class = class.spec.as_option().and_then(|spec| spec.selectors.as_ref());
        let all = of_class.into_iter().chain(own).flatten();
        let selectors = all
            .filter_map(|selector| selector.cel.as_ref())
            .map(|cel| selectors.get(&cel.expression))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            name,
            spec,
            admin_access,
            class,
            selectors,
            state,
        })
    }

    /// Whether a constraint or configuration for these requests applies. An empty list means all.
    pub(super) fn is_among(&self, requests: Option<&[String]>) -> bool {
        let parent = self.name.split('/').next();
        requests.is_none_or(|names| {
            names.is_empty()
                || names
                    .iter()
                    .any(|name| *name == self.name || Some(name.as_str()) == parent)
        })
    }

    pub(super) fn selects(&self, offered: Offered) -> Result<bool, AllocationError> {
        for selector in &self.selectors {
            if !selector.matches(offered)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn tolerates(&self, offered: Offered) -> bool {
        let Offered { slice, device } = offered;
        let all_rules = self.state.rules.values();
        let of_rules = all_rules
            .filter_map(|rule| rules::rule_taint(rule, &slice.driver, &slice.pool.name, &device.name));
        let mut blocking = of_rules
            .chain(device.taints.iter().flatten().cloned())
            .filter(|taint| matches!(taint.effect.as_str(), taints::NO_SCHEDULE | taints::NO_EXECUTE));
        blocking.all(|taint| {
            self.spec
                .tolerations
                .iter()
                .flatten()
                .any(|toleration| rules::tolerates(toleration, &taint))
        })
    }

    /// The capacity that an allocation takes from a shareable device. `None` if the device cannot provide what is requested.
    pub(super) fn consumed_capacity<'d>(&self, offered: Offered<'d>) -> Option<Vec<(&'d str, Quantity)>> {
        let requests = || {
            self.spec
                .capacity
                .iter()
                .flat_map(|capacity| capacity.requests.iter().flatten())
        };
        let (mut consumed, mut provided) = (Vec::new(), 0);
        for (name, capacity) in offered.device.capacity.iter().flatten() {
            let requested =
                requests().find(|(wanted, _)| offered.qualified(wanted) == offered.qualified(name));
            provided += usize::from(requested.is_some());
            let amount = rounded(
                requested.map(|(_, amount)| Quantity::parse_or_zero(&amount.0)),
                capacity,
            )?;
            if amount > Quantity::parse_or_zero(&capacity.value.0) {
                return None;
            }
            consumed.extend(offered.is_shareable().then_some((name.as_str(), amount)));
        }
        (provided == requests().count()).then_some(consumed)
    }
}

/// Rounds a request up to the next amount that the device's policy allows.
fn rounded(requested: Option<Quantity>, capacity: &DeviceCapacity) -> Option<Quantity> {
    let parse = |quantity: &k8s_openapi::apimachinery::pkg::api::resource::Quantity| {
        Quantity::parse_or_zero(&quantity.0)
    };
    let policy = capacity.request_policy.clone().unwrap_or_default();
    let Some(requested) = requested else {
        return Some(parse(policy.default.as_ref().unwrap_or(&capacity.value)));
    };
    if let Some(values) = policy.valid_values.filter(|values| !values.is_empty()) {
        return values.iter().map(parse).filter(|value| *value >= requested).min();
    }
    let Some(range) = policy.valid_range else {
        return Some(requested);
    };
    let min = parse(&range.min);
    let mut amount = requested.max(min);
    if let Some(step) = range.step.as_ref().map(parse).filter(|step| step.sign() > 0) {
        let steps = amount
            .sub(&min)
            .milli_value()
            .unsigned_abs()
            .div_ceil(step.milli_value().unsigned_abs());
        amount = min.add(&step.times(steps.try_into().ok()?));
    }
    range
        .max
        .is_none_or(|max| amount <= parse(&max))
        .then_some(amount)
}
