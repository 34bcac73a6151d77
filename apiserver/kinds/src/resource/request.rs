//! The spec of a ResourceClaim: requests, constraints and configuration.

use std::collections::{BTreeMap, BTreeSet};

use keelson_machinery::{Cursor, FieldErrors, names};

use super::{rules, selector};
use crate::check;

const REQUESTS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const CONSTRAINTS_MAX: usize = 32;
/// Configurations of a claim, and of a class.
pub const CONFIG_MAX: usize = 32;

const NOT_A_REQUEST: &str =
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";

/// The requests of a claim, each with its alternatives.
pub struct Requests<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

impl<'a> Requests<'a> {
    /// Of `spec.devices`.
    pub fn of(devices: &Cursor<'a>) -> Self {
        let requests = devices.child("requests").items().map(|request| {
            let alternatives = request.child("firstAvailable").items();
            let alternatives = alternatives.map(|one| one.child("name").str()).collect();
            (request.child("name").str(), alternatives)
        });
        Self(requests.collect())
    }

    /// The name of a request or of one of its alternatives.
    pub fn reference(&self, e: &mut FieldErrors, c: &Cursor) {
        let (request, alternative) = match c.str().split('/').collect::<Vec<_>>()[..] {
            [request] => (request, None),
            [request, alternative] => (request, Some(alternative)),
            _ => return check::invalid_str(e, c, NOT_A_REQUEST),
        };
        for part in [Some(request), alternative].into_iter().flatten() {
            for message in names::is_dns1123_label(part) {
                e.invalid(c.path(), part, message);
            }
        }
        let known = self.0.get(request).is_some_and(|alternatives| {
            alternative.is_none_or(|alternative| alternatives.contains(&alternative))
        });
        if !known {
            check::invalid_str(e, c, NOT_A_REQUEST);
        }
    }

    /// `requests` of something that concerns some of them.
    pub fn references(&self, e: &mut FieldErrors, list: &Cursor) {
        if rules::bounded(e, list, REQUESTS_MAX) {
            for name in list.items() {
                self.reference(e, &name);
            }
            rules::distinct(e, list, |name| name.str().to_owned());
        }
    }
}

/// `spec` of a claim.
pub fn claim(e: &mut FieldErrors, spec: &Cursor) {
    let devices = spec.child("devices");
    let known = Requests::of(&devices);
    let requests = devices.child("requests");
    if rules::bounded(e, &requests, REQUESTS_MAX) {
        for request in requests.items() {
            self::request(e, &request);
        }
        rules::distinct(e, &requests, rules::text_of("name"));
    }
    let constraints = devices.child("constraints");
    if rules::bounded(e, &constraints, CONSTRAINTS_MAX) {
        for constraint in constraints.items() {
            known.references(e, &constraint.child("requests"));
            self::constraint(e, &constraint);
        }
    }
    let config = devices.child("config");
    if rules::bounded(e, &config, CONFIG_MAX) {
        for one in config.items() {
            known.references(e, &one.child("requests"));
            rules::opaque(e, &one);
        }
    }
}

fn constraint(e: &mut FieldErrors, c: &Cursor) {
    let given = ["matchAttribute", "distinctAttribute"].map(|key| c.child(key));
    match given.iter().find(|attribute| !attribute.is_absent()) {
        Some(attribute) => rules::fully_qualified_name(e, attribute),
        None => e.required(
            c.path(),
            "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set",
        ),
    }
}

fn request(e: &mut FieldErrors, c: &Cursor) {
    check::named(e, &c.child("name"), names::is_dns1123_label);
    let (exactly, first) = (c.child("exactly"), c.child("firstAvailable"));
    match (exactly.is_absent(), first.is_empty()) {
        (true, true) => e.required(
            c.path(),
            "exactly one of `exactly` or `firstAvailable` is required",
        ),
        (false, false) => e.invalid(
            c.path(),
            keelson_machinery::Value::Null,
            "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set",
        ),
        (false, true) => devices(e, &exactly),
        (true, false) if rules::bounded(e, &first, ALTERNATIVES_MAX) => {
            for alternative in first.items() {
                check::named(e, &alternative.child("name"), names::is_dns1123_label);
                devices(e, &alternative);
            }
            rules::distinct(e, &first, rules::text_of("name"));
        }
        (true, false) => {}
    }
}

/// Which devices, and how many.
fn devices(e: &mut FieldErrors, c: &Cursor) {
    check::required_name(e, &c.child("deviceClassName"), names::is_dns1123_subdomain);
    selector::list(e, &c.child("selectors"), false);
    let (mode, count) = (c.child("allocationMode"), c.child("count"));
    match mode.str() {
        "All" if !count.is_zero() => {
            check::invalid_int(e, &count, "must not be specified when allocationMode is 'All'");
        }
        "ExactCount" if count.i64().unwrap_or(0) <= 0 => {
            check::invalid_int(e, &count, "must be greater than zero");
        }
        _ => check::supported(e, &mode, &["All", "ExactCount"]),
    }
    rules::tolerations(e, &c.child("tolerations"));
}
