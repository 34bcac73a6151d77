//! Generated CRDs with the proportions of popular operators' definitions.
//!
//! Most are small, and a few hold most of the text. A property takes about 210 bytes, mostly for its description. One
//! in forty has a pattern, one in fifty an enumeration, and a third of the CRDs have two versions. Half of a large
//! CRD is equal to parts of the other large ones, as embedded pod templates are.

use std::hash::Hash;

use serde_json::{Map, Value, json};

use crate::scale::samples::noise;

/// Twenty turns of this cycle take 27 MiB.
const SIZES_KIB: [usize; 20] = [
    2, 2, 3, 3, 4, 5, 6, 7, 8, 9, 10, 13, 20, 30, 40, 60, 125, 200, 330, 480,
];
const LARGE_KIB: usize = 100;
const SECTIONS_PER_PART: usize = 8;
const KINDS_PER_GROUP: usize = 8;
/// They all match `TEXT`.
const PATTERNS: [&str; 3] = [
    "^[a-z]([-a-z0-9]*[a-z0-9])?$",
    "^[a-zA-Z_][-a-zA-Z0-9_./]*$",
    "^([0-9]+(ms|s|m|h))+$|^[a-z]+-[0-9]+$",
];
const TEXT: &str = "value-1";
const WORDS: &str = "address backup bucket certificate cluster condition container controller credentials default \
    duration endpoint field filter header image instance interval issuer key label limit listener metric mode name \
    namespace node object operator optional path policy port priority provider quota reference replica request \
    resource retention rule schedule secret selector server service source storage target template timeout token \
    value version volume weight the of is when for must";

/// The definition with this number.
#[derive(Clone, Copy)]
pub struct Definition(pub usize);

impl Definition {
    /// A tenth are in use, of every size.
    pub fn is_in_use(self) -> bool {
        (self.0 + self.0 / SIZES_KIB.len()).is_multiple_of(10)
    }

    pub fn group(self) -> String {
        format!("operator{}.example.com", self.0 / KINDS_PER_GROUP)
    }

    fn plural(self) -> String {
        format!("widget{}s", self.0)
    }

    pub fn name(self) -> String {
        format!("{}.{}", self.plural(), self.group())
    }

    /// The path of its objects in all namespaces.
    pub fn everywhere(self) -> String {
        format!("/apis/{}/v1/{}", self.group(), self.plural())
    }

    pub fn collection(self, namespace: &str) -> String {
        format!(
            "/apis/{}/v1/namespaces/{namespace}/{}",
            self.group(),
            self.plural()
        )
    }

    fn versions(self) -> &'static [&'static str] {
        if self.0 % 3 == 2 {
            &["v1", "v1beta1"]
        } else {
            &["v1"]
        }
    }

    pub fn crd(self) -> Value {
        let conditions = json!({"type": "array", "items": {"type": "object", "properties": {
            "type": {"type": "string"}, "status": {"type": "string"},
            "lastTransitionTime": {"type": "string", "format": "date-time"},
        }}});
        let schema = json!({"type": "object", "properties": {
            "apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"},
            "spec": self.spec(),
            "status": {"type": "object", "properties": {"conditions": conditions}},
        }});
        let versions = self.versions().iter().map(|name| {
            json!({"name": name, "served": true, "storage": *name == "v1", "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema}})
        });
        json!({"metadata": {"name": self.name()}, "spec": {
            "group": self.group(), "scope": "Namespaced", "versions": Vec::from_iter(versions),
            "names": {"plural": self.plural(), "kind": format!("Widget{}", self.0)},
        }})
    }

    /// Parts of sections, until the definition has its size.
    fn spec(self) -> Value {
        let kib = SIZES_KIB[self.0 % SIZES_KIB.len()];
        let (mut spec, mut bytes, mut index) = (json!({"type": "object"}), 0, 0);
        while bytes < (kib - 1) * 1024 / self.versions().len() {
            let part_number = index / SECTIONS_PER_PART;
            let is_shared = kib > LARGE_KIB && part_number % 2 == 1;
            let section = section((if is_shared { usize::MAX } else { self.0 }, index));
            bytes += section.to_string().len();
            let part = &mut spec["properties"][format!("part{part_number}")];
            part["type"] = "object".into();
            part["properties"][format!("section{}", index % SECTIONS_PER_PART)] = section;
            index += 1;
        }
        spec
    }

    /// An object without a name, which sets every field of the first part.
    pub fn object(self) -> Value {
        json!({
            "apiVersion": format!("{}/v1", self.group()), "kind": format!("Widget{}", self.0),
            "spec": {"part0": example(&self.spec()["properties"]["part0"])},
        })
    }
}

fn below(seed: impl Hash, end: u64) -> u64 {
    noise(seed).next().unwrap_or_default() % end
}

fn words(seed: impl Hash, count: u64) -> Vec<&'static str> {
    let all = Vec::from_iter(WORDS.split_whitespace());
    let chosen = noise(seed).take(count as usize);
    chosen.map(|number| all[number as usize % all.len()]).collect()
}

fn description(seed: impl Hash + Copy) -> String {
    words((seed, "words"), 4 + below((seed, "length"), 42)).join(" ") + "."
}

/// An object with three scalars, and a list of objects with three more.
fn section(seed: (usize, usize)) -> Value {
    let scalars = |first: usize| {
        let property = |index: usize| {
            let name = format!("{}{index}", words((seed, index), 1).concat());
            (name, scalar((seed, index)))
        };
        Map::from_iter((first..first + 3).map(property))
    };
    let mut section = json!({"type": "object", "description": description(seed), "properties": scalars(0)});
    section["properties"]["entries"] = json!({
        "type": "array", "description": description((seed, "entries")), "x-kubernetes-list-type": "atomic",
        "items": {"type": "object", "properties": scalars(3)},
    });
    if below((seed, "rule"), 18) == 0 {
        section["x-kubernetes-validations"] = json!([{
            "rule": format!("!has(self.entries) || size(self.entries) <= {}", 1 + below(seed, 64)),
            "message": "there are too many entries",
        }]);
    }
    section
}

fn scalar(seed: impl Hash + Copy) -> Value {
    let mut schema = match below((seed, "type"), 100) {
        kind @ 0..3 => json!({"type": "string", "pattern": PATTERNS[kind as usize]}),
        3..6 => json!({"type": "string", "enum": [TEXT, "Always", "Never"]}),
        6..9 => json!({"type": "string", "default": TEXT}),
        9..24 => json!({"type": "integer", "format": "int32"}),
        24..36 => json!({"type": "boolean"}),
        _ => json!({"type": "string"}),
    };
    schema["description"] = description(seed).into();
    schema
}

fn example(schema: &Value) -> Value {
    match schema["type"].as_str() {
        Some("object") => {
            let properties = schema["properties"].as_object().into_iter().flatten();
            Value::Object(
                properties
                    .map(|(name, schema)| (name.clone(), example(schema)))
                    .collect(),
            )
        }
        Some("array") => Value::Array(vec![example(&schema["items"])]),
        Some("integer") => 1.into(),
        Some("boolean") => true.into(),
        _ => TEXT.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_cycle() {
        assert_eq!((SIZES_KIB.iter().sum::<usize>() * 20).div_ceil(1024), 27);
        for number in [13, 14, 16] {
            let kib = Definition(number).crd().to_string().len() / 1024;
            assert!(kib.abs_diff(SIZES_KIB[number]) <= 8, "{number}: {kib} KiB");
        }
    }

    #[test]
    fn a_tenth_of_each_size_is_in_use() {
        let mut in_use = [0; SIZES_KIB.len()];
        for number in (0..400).filter(|number| Definition(*number).is_in_use()) {
            in_use[number % SIZES_KIB.len()] += 1;
        }
        assert_eq!(in_use, [2; SIZES_KIB.len()]);
    }

    #[test]
    fn the_smallest_definition_has_an_object_with_fields() {
        let object = Definition(0).object();
        assert!(
            object["spec"]["part0"]["section0"]["entries"][0].is_object(),
            "{object}"
        );
    }
}
