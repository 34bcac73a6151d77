//! Values to try in a field: empty, ordinary, at the limits and invalid.

use keelson_schema::types::Shape;
use serde_json::{Value, json};

/// Those that Go, JSON and Rust escape alike. `requests.yaml` has NUL, followed by selectors.
const CONTROL_CHARACTERS: &str = "\t\r\nNot Valid%";

/// More strings for fields whose lower-case name ends with one of the suffixes.
const BY_SUFFIX: &[(&[&str], &[&str])] = &[
    (
        &["ip", "ips", "address", "addresses", "nameservers", "host"],
        &[
            "192.0.2.7",
            "192.0.2.007",
            "2001:db8::1",
            "2001:DB8:0::1",
            "::ffff:192.0.2.7",
            "127.0.0.1",
            "None",
        ],
    ),
    (
        &["cidr", "cidrs", "ranges", "except"],
        &[
            "192.0.2.0/25",
            "192.0.2.1/24",
            "192.0.02.0/24",
            "2001:db8::/64",
            "2001:DB8::/64",
        ],
    ),
    (&["path", "directory", "urls"], &["/a", "../a", "..a", "/a//b/"]),
    (
        &[
            "key",
            "keys",
            "finalizers",
            "signername",
            "controller",
            "managedby",
        ],
        &["example.com/a", "A_/b c", "beta.kubernetes.io/os"],
    ),
    (
        &["image", "reference"],
        &["a:latest", "a:1", "Example.com:5000/a", "A:latest", " a"],
    ),
    (
        &["hosts", "host", "verbs", "resources", "groups", "namespaces"],
        &["*", "*.example.com"],
    ),
    (&["apiversion"], &["v1", "apps/v1", "a/b/c"]),
    (
        &["url"],
        &["http://a.example", "https://u:p@a.example/b?c=d#e", "https://"],
    ),
];

pub fn candidates(name: &str, shape: &Shape, allowed: &[Value]) -> Vec<Value> {
    let list = match shape {
        Shape::String if allowed.is_empty() => strings(&name.to_lowercase()),
        Shape::String => [allowed, &["".into(), "Other".into()]].concat().into(),
        Shape::Bool => json!([true, false]),
        Shape::Int32 => json!([0, 1, -1, 101, 65536, i32::MAX]),
        Shape::Int64 => json!([0, 1, -1, 1_i64 << 31, i64::MAX]),
        Shape::Double => json!([0, 1.5, -1]),
        Shape::Bytes => json!(["", "aGk=", "aG\nl=", "a!"]),
        Shape::Time | Shape::MicroTime => json!([
            "2001-02-03T04:05:06+01:00",
            "2011-02-03T04:05:06.000007Z",
            "2001-02-03"
        ]),
        Shape::Duration => json!(["0s", "90m", "-1s", "1d"]),
        Shape::Quantity => json!(["0", 2, "-1", "0.0005", "1.2Gi", "1073741824"]),
        Shape::IntOrString => json!([0, 1, -1, 65536, "", "1", "http", "0%", "50%", "101%"]),
        Shape::Any => json!([{}, {"a": [1]}, "a"]),
        Shape::Strings | Shape::List(_) => json!([[], [null]]),
        Shape::Map(item) => match **item {
            Shape::Quantity => {
                let names = [
                    "cpu",
                    "memory",
                    "storage",
                    "pods",
                    "hugepages-2Mi",
                    "example.com/a",
                    "Not Valid",
                ];
                names
                    .iter()
                    .map(|name| json!({*name: "1.0005"}))
                    .chain([json!({})])
                    .collect()
            }
            Shape::String => {
                json!([{}, {"a": null}, {"Not Valid": "not valid"}, {"beta.kubernetes.io/os": "linux"}])
            }
            _ => json!([{}, {"a": null}, {"Not Valid": null}]),
        },
        _ => json!([{}]),
    };
    list.as_array().cloned().unwrap_or_default()
}

fn strings(name: &str) -> Value {
    let special = BY_SUFFIX
        .iter()
        .filter(|(suffixes, _)| suffixes.iter().any(|suffix| name.ends_with(suffix)));
    let plain = ["", "other", "1.b", "Not Valid%", CONTROL_CHARACTERS]
        .iter()
        .chain(special.flat_map(|(_, texts)| *texts));
    let lengths: &[usize] = if name == "name" { &[63, 64, 254] } else { &[1025] };
    plain
        .map(|text| (*text).to_owned())
        .chain(lengths.iter().map(|length| "x".repeat(*length)))
        .collect()
}
