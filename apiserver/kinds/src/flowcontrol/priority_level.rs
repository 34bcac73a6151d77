//! PriorityLevelConfiguration: the concurrency share and queuing of a priority level.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::mandatory;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, obsolete, set};

const QUEUES_MAX: i64 = 10_000_000;
const HASH_BITS: f64 = 60.0;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Type",
        "type indicates whether this priority level is subject to limitation on request execution.",
    ),
    cells::text(
        "NominalConcurrencyShares",
        "nominalConcurrencyShares contributes to the computation of the NominalConcurrencyLimit of this level.",
    ),
    cells::text(
        "Queues",
        "queues is the number of queues for this priority level.",
    ),
    cells::text(
        "HandSize",
        "handSize is a small positive number that configures the shuffle sharding of requests into queues.",
    ),
    cells::text(
        "QueueLengthLimit",
        "queueLengthLimit is the maximum number of requests allowed to be waiting in a given queue of this \
         priority level at a time",
    ),
    cells::AGE,
];

pub struct PriorityLevelConfiguration;

impl Kind for PriorityLevelConfiguration {
    resource!(
        "flowcontrol.apiserver.k8s.io",
        "v1",
        "prioritylevelconfigurations"
    );

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        if let Some(limited) = set::some(spec, "limited") {
            set::absent(limited, "nominalConcurrencyShares", 30);
            set::absent(limited, "lendablePercent", 0);
            if let Some(queuing) = set::some(limited, "limitResponse").and_then(|r| set::some(r, "queuing")) {
                set::zero(queuing, "handSize", 8);
                set::zero(queuing, "queues", 64);
                set::zero(queuing, "queueLengthLimit", 50);
            }
        }
        if let Some(exempt) = set::some(spec, "exempt") {
            set::absent(exempt, "nominalConcurrencyShares", 0);
            set::absent(exempt, "lendablePercent", 0);
        } else if spec["type"] == "Exempt" {
            let exempt = set::object(spec, "exempt");
            set::put(exempt, "nominalConcurrencyShares", 0);
            set::put(exempt, "lendablePercent", 0);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        obsolete::priority_level(&mut e, new);
        let level = Cursor::root(new);
        let spec = level.child("spec");
        let name = level.child("metadata").child("name").str();
        let kind = spec.child("type");
        if (name == "exempt") != (kind.str() == "Exempt") {
            let detail = "must be 'Exempt' if and only if `name` is 'exempt'";
            check::invalid_str(&mut e, &kind, detail);
        }
        let (limited, exempt) = (spec.child("limited"), spec.child("exempt"));
        match kind.str() {
            "Exempt" => {
                if !limited.is_absent() {
                    e.forbidden(limited.path(), "must be nil if the type is not Limited");
                }
                shares(&mut e, &exempt);
            }
            "Limited" => {
                if !exempt.is_absent() {
                    e.forbidden(exempt.path(), "must be nil if the type is Limited");
                }
                match limited.is_absent() {
                    true => e.required(limited.path(), "must not be empty when type is Limited"),
                    false => self::limited(&mut e, &limited),
                }
            }
            _ => check::supported(&mut e, &kind, &["Exempt", "Limited"]),
        }
        mandatory::priority_level(&mut e, &level);
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let queuing = &spec["limited"]["limitResponse"]["queuing"];
        let number = |value: &Value| value.as_i64().map_or("<none>".into(), Value::from);
        let shares = &spec["limited"]["nominalConcurrencyShares"];
        vec![
            cells::name(obj),
            spec["type"].as_str().unwrap_or("").into(),
            number(shares),
            number(&queuing["queues"]),
            number(&queuing["handSize"]),
            number(&queuing["queueLengthLimit"]),
            cells::age(obj, now),
        ]
    }
}

/// How much of the server the level has, and how much of that it lends.
fn shares(e: &mut FieldErrors, c: &Cursor) {
    let shares = c.child("nominalConcurrencyShares");
    if shares.i64().unwrap_or(0) < 0 {
        check::invalid_int(e, &shares, "must be a non-negative integer");
    }
    let lendable = c.child("lendablePercent");
    if !(0..=100).contains(&lendable.i64().unwrap_or(0)) {
        check::invalid_int(e, &lendable, "must be between 0 and 100, inclusive");
    }
}

fn limited(e: &mut FieldErrors, c: &Cursor) {
    shares(e, c);
    let borrowing = c.child("borrowingLimitPercent");
    if borrowing.i64().unwrap_or(0) < 0 {
        check::invalid_int(e, &borrowing, "if specified, must be a non-negative integer");
    }
    let response = c.child("limitResponse");
    let queuing = response.child("queuing");
    match response.child("type").str() {
        "Reject" if !queuing.is_absent() => {
            e.forbidden(
                queuing.path(),
                "must be nil if limited.limitResponse.type is not Limited",
            );
        }
        "Reject" => {}
        "Queue" if queuing.is_absent() => e.required(
            queuing.path(),
            "must not be empty if limited.limitResponse.type is Limited",
        ),
        "Queue" => self::queuing(e, &queuing),
        _ => check::supported(e, &response.child("type"), &["Queue", "Reject"]),
    }
}

/// Each flow is dealt a hand of queues; the hash it is dealt by has so many bits.
fn queuing(e: &mut FieldErrors, c: &Cursor) {
    let (length, queues, hand) = (
        c.child("queueLengthLimit"),
        c.child("queues"),
        c.child("handSize"),
    );
    let (deck, size) = (queues.i64().unwrap_or(0), hand.i64().unwrap_or(0));
    if length.i64().unwrap_or(0) <= 0 {
        check::invalid_int(e, &length, "must be positive");
    }
    if deck <= 0 {
        check::invalid_int(e, &queues, "must be positive");
    } else if deck > QUEUES_MAX {
        check::invalid_int(e, &queues, format!("must not be greater than {QUEUES_MAX}"));
    }
    let detail = if size <= 0 {
        "must be positive".to_owned()
    } else if size > deck {
        format!("should not be greater than queues ({deck})")
    } else if (deck as f64).log2() * size as f64 > HASH_BITS {
        format!(
            "required entropy bits of deckSize {deck} and handSize {size} should not be greater than {HASH_BITS}"
        )
    } else {
        return;
    };
    check::invalid_int(e, &hand, detail);
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::ALL_METADATA,
    validate: |new, _, e| {
        let list = Cursor::root(new).child("status").child("conditions");
        check::unique(e, &list, "type");
        for condition in list.items() {
            check::required(e, &condition.child("type"));
        }
    },
};
