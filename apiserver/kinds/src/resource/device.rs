//! A device in a ResourceSlice: attributes, capacity and node selection.

use keelson_machinery::{Cursor, FieldErrors, Quantity, names};

use super::rules;
use crate::check;
use crate::pod::affinity;

/// Attributes and capacities together.
const PROPERTIES_MAX: usize = 32;
const ATTRIBUTE_BYTES_MAX: usize = 64;
const TAINTS_MAX: usize = 16;
const CONSUMPTIONS_MAX: usize = 2;
/// Counters of a set, and counters of one set that a device takes from.
const COUNTERS_MAX: usize = 32;
const OPTIONS_MAX: usize = 10;

const ONE_PLACE: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when \
                         `perDeviceNodeSelection` is set to true in the ResourceSlice spec";

/// A device; `places`: each says for itself where it is.
pub fn device(e: &mut FieldErrors, c: &Cursor, places: bool) {
    check::named(e, &c.child("name"), names::is_dns1123_label);
    let (attributes, capacity) = (c.child("attributes"), c.child("capacity"));
    let properties = attributes.len() + capacity.len();
    if properties > PROPERTIES_MAX {
        let detail =
            format!("the total number of attributes and capacities must not exceed {PROPERTIES_MAX}");
        e.invalid(c.path(), properties, detail);
    }
    for (name, value) in attributes.entries() {
        rules::qualified_name(e, attributes.path(), name);
        attribute(e, &value);
    }
    let shared = c.child("allowMultipleAllocations").bool() == Some(true);
    for (name, amount) in capacity.entries() {
        rules::qualified_name(e, capacity.path(), name);
        let policy = amount.child("requestPolicy");
        match shared {
            _ if policy.is_absent() => {}
            true => request_policy(e, &policy, &amount.child("value")),
            false => e.forbidden(policy.path(), "allowMultipleAllocations must be true"),
        }
    }
    let taints = c.child("taints");
    if rules::bounded(e, &taints, TAINTS_MAX) {
        for taint in taints.items() {
            rules::taint(e, &taint);
        }
    }
    let consumed = c.child("consumesCounters");
    if rules::bounded(e, &consumed, CONSUMPTIONS_MAX) {
        for one in consumed.items() {
            counters(e, &one, "counterSet");
        }
        rules::distinct(e, &consumed, rules::text_of("counterSet"));
    }
    place(e, c, places);
    rules::binding_conditions(e, c);
}

/// Counters under the name of their set.
pub fn counters(e: &mut FieldErrors, c: &Cursor, name: &str) {
    check::required_name(e, &c.child(name), names::is_dns1123_label);
    let counters = c.child("counters");
    if counters.is_empty() {
        e.required(counters.path(), "");
    } else if rules::bounded(e, &counters, COUNTERS_MAX) {
        for (name, _) in counters.entries() {
            for message in names::is_dns1123_label(name) {
                e.invalid(counters.path(), name, message);
            }
        }
    }
}

fn attribute(e: &mut FieldErrors, c: &Cursor) {
    let given = c.entries().filter(|(_, value)| !value.is_absent()).count();
    for key in ["string", "version"] {
        let text = c.child(key);
        if key == "version" && !text.is_absent() && !is_version(text.str()) {
            let detail = "must be a string compatible with semver.org spec 2.0.0";
            check::invalid_str(e, &text, detail);
        }
        if text.str().len() > ATTRIBUTE_BYTES_MAX {
            e.too_long(text.path(), ATTRIBUTE_BYTES_MAX);
        }
    }
    match given {
        0 => e.invalid(c.path(), "", "exactly one value must be specified"),
        1 => {}
        _ => check::invalid(e, c, "exactly one value must be specified"),
    }
}

/// `1.2.3-alpha.1+build.5`.
fn is_version(text: &str) -> bool {
    let word = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let number = |part: &str| !part.is_empty() && digits(part) && (part == "0" || !part.starts_with('0'));
    let (rest, build) = text
        .split_once('+')
        .map_or((text, None), |(rest, build)| (rest, Some(build)));
    let (core, early) = rest
        .split_once('-')
        .map_or((rest, None), |(core, early)| (core, Some(early)));
    core.split('.').count() == 3
        && core.split('.').all(number)
        && early.is_none_or(|early| {
            early
                .split('.')
                .all(|part| word(part) && (number(part) || !digits(part)))
        })
        && build.is_none_or(|build| build.split('.').all(word))
}

/// Where the device is, where the slice does not say it for all.
fn place(e: &mut FieldErrors, c: &Cursor, wanted: bool) {
    let (node, selector, all) = (c.child("nodeName"), c.child("nodeSelector"), c.child("allNodes"));
    let given = [&node, &selector, &all]
        .into_iter()
        .filter(|one| !one.is_absent())
        .count();
    if !wanted {
        if given > 0 {
            let detail = "`nodeName`, `nodeSelector` and `allNodes` can only be set if \
                          `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            e.invalid(c.path(), keelson_machinery::Value::Null, detail);
        }
        return;
    }
    let mut set = Vec::new();
    if !node.str().is_empty() {
        set.push("`nodeName`");
        check::named(e, &node, names::is_dns1123_subdomain);
    } else if !node.is_absent() {
        check::invalid_str(e, &node, "must not be empty");
    }
    if !selector.is_absent() {
        set.push("`nodeSelector`");
        affinity::node_selector(e, &selector);
    }
    match all.bool() {
        Some(true) => set.push("`allNodes`"),
        Some(false) => check::invalid(e, &all, "must be either unset or set to true"),
        None => {}
    }
    match set.len() {
        0 => e.required(c.path(), ONE_PLACE),
        1 => {}
        _ => e.invalid(c.path(), format!("{{{}}}", set.join(", ")), ONE_PLACE),
    }
}

/// How much of an amount one request may take.
fn request_policy(e: &mut FieldErrors, c: &Cursor, all: &Cursor) {
    let (values, range) = (c.child("validValues"), c.child("validRange"));
    let which = match (values.is_empty(), range.is_absent()) {
        (false, false) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \
                          \"validRange\" at the same time";
            e.forbidden(c.path(), detail);
            return;
        }
        (true, true) => return,
        (false, true) => "validValues",
        (true, false) => "validRange",
    };
    let Some(default) = check::parse_quantity(c.child("default").value()) else {
        let detail = format!("required when {which} is defined");
        e.required(c.child("default").path(), detail);
        return;
    };
    let all = check::parse_quantity(all.value()).unwrap_or(Quantity::ZERO);
    match which {
        "validValues" => options(e, &values, default, all),
        _ => self::range(e, &range, default, all),
    }
}

fn options(e: &mut FieldErrors, list: &Cursor, default: Quantity, all: Quantity) {
    let amounts: Vec<Quantity> = list
        .items()
        .filter_map(|one| check::parse_quantity(one.value()))
        .collect();
    for (index, pair) in amounts.windows(2).enumerate() {
        if pair[0] > pair[1] {
            let at = list.path().index(index + 1);
            e.invalid(
                &at,
                pair[1].to_string(),
                "values must be sorted in ascending order",
            );
        }
    }
    if rules::bounded(e, list, OPTIONS_MAX) {
        for (index, amount) in amounts.iter().enumerate().filter(|(_, amount)| **amount > all) {
            let detail = format!("option is larger than capacity value: {all}");
            e.invalid(&list.path().index(index), amount.to_string(), detail);
        }
        rules::distinct(e, list, |one| {
            check::parse_quantity(one.value())
                .map_or(0, |amount| amount.value())
                .to_string()
        });
    }
    if !amounts.contains(&default) {
        let detail = "default value is not valid according to the requestPolicy";
        e.invalid(list.path(), default.to_string(), detail);
    }
}

fn range(e: &mut FieldErrors, c: &Cursor, default: Quantity, all: Quantity) {
    let amount = |key: &str| check::parse_quantity(c.child(key).value());
    let Some(min) = amount("min") else {
        e.required(c.child("min").path(), "required when validRange is defined");
        return;
    };
    let mut refuse = |wrong: bool, key: &str, shown: Quantity, detail: String| {
        if wrong {
            e.invalid(c.child(key).path(), shown.to_string(), detail);
        }
    };
    refuse(
        min > all,
        "min",
        min,
        format!("min is larger than capacity value: {all}"),
    );
    refuse(
        default < min,
        "default",
        default,
        format!("default is less than min: {min}"),
    );
    let max = amount("max");
    if let Some(max) = max {
        refuse(min > max, "max", min, format!("min is larger than max: {max}"));
        refuse(
            max > all,
            "max",
            max,
            format!("max is larger than capacity value: {all}"),
        );
        refuse(
            default > max,
            "default",
            default,
            format!("default is more than max: {max}"),
        );
    }
    let Some(step) = amount("step") else { return };
    if step.sign() <= 0 {
        refuse(true, "step", step, "must be greater than zero".to_owned());
        return;
    }
    let first = min.add(&step);
    let detail = format!("one step {first} is larger than capacity value: {all}");
    refuse(first > all, "step", step, detail);
    for value in [Some(default), max].into_iter().flatten() {
        // A step of less than one counts as one.
        let rest = value.value().saturating_sub(min.value()) % step.value().max(1);
        let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
        refuse(rest != 0, "step", value, detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::errors;
    use serde_json::json;

    #[test]
    fn versions() {
        for (text, valid) in [
            ("1.2.3", true),
            ("1.0.0-alpha.1+build.5", true),
            ("1.0.0-0a", true),
            ("1.2", false),
            ("01.2.3", false),
            ("1.2.3-01", false),
            ("1.2.3+", false),
        ] {
            assert_eq!(is_version(text), valid, "{text}");
        }
    }

    #[test]
    fn amounts_that_may_be_asked_for() {
        let of = |policy: keelson_machinery::Value| {
            let mut e = FieldErrors::default();
            let device = json!({"name": "d", "allowMultipleAllocations": true,
                "capacity": {"memory": {"value": "10Gi", "requestPolicy": policy}}});
            device_of(&mut e, &device);
            errors(&e)
        };
        assert_eq!(
            of(json!({"default": "1Gi", "validRange": {"min": "1Gi", "max": "9Gi", "step": "2Gi"}})),
            [""; 0]
        );
        assert_eq!(
            of(json!({"default": "2Gi", "validRange": {"min": "1Gi", "max": "20Gi"}})),
            [
                "capacity[memory].requestPolicy.validRange.max: Invalid value: \"20Gi\": max is larger than \
                 capacity value: 10Gi"
            ]
        );
        assert_eq!(
            of(json!({"default": "3Gi", "validValues": ["2Gi", "1Gi"]})),
            [
                "capacity[memory].requestPolicy.validValues[1]: Invalid value: \"1Gi\": values must be \
                 sorted in ascending order",
                "capacity[memory].requestPolicy.validValues: Invalid value: \"3Gi\": default value is not \
                 valid according to the requestPolicy",
            ]
        );
        assert_eq!(
            of(json!({"validValues": ["1Gi"]})),
            ["capacity[memory].requestPolicy.default: Required value: required when validValues is defined"]
        );
    }

    fn device_of(e: &mut FieldErrors, device: &keelson_machinery::Value) {
        self::device(e, &Cursor::root(device), false);
    }
}
