//! Sets of field paths, in memory and as `FieldsV1`.
//!
//! `{"f:spec": {"f:replicas": {}, "f:template": {".": {}, "f:x": {}}}}` holds spec.replicas, spec.template, spec.template.x.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};

use super::element::{Element, canonical, has_unknown_type, push_element};

/// A node of the tree of paths: whether its own path is in the set, and what is below.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Set {
    pub member: bool,
    /// Sorted, with each element once. No child is empty.
    children: Vec<(Element, Set)>,
}

impl Set {
    /// The node of a path in the set, without others.
    pub fn leaf() -> Self {
        Self::with_capacity(true, 0)
    }

    pub fn with_capacity(member: bool, children: usize) -> Self {
        Self {
            member,
            children: Vec::with_capacity(children),
        }
    }

    /// A node with children in any order, none of them empty. `repeated` gets a later and the first child of one element.
    pub fn of(member: bool, mut children: Vec<(Element, Set)>, repeated: fn(&mut Set, &mut Set)) -> Self {
        children.sort_by(|a, b| a.0.cmp(&b.0));
        children.dedup_by(|later, first| {
            let is_repeated = later.0 == first.0;
            if is_repeated {
                repeated(&mut later.1, &mut first.1);
            }
            is_repeated
        });
        Self { member, children }
    }

    pub fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    pub fn children(&self) -> &[(Element, Set)] {
        &self.children
    }

    pub fn child(&self, element: &str) -> Option<&Set> {
        self.position(element).ok().map(|at| &self.children[at].1)
    }

    fn position(&self, element: &str) -> Result<usize, usize> {
        self.children
            .binary_search_by(|(known, _)| known.as_str().cmp(element))
    }

    /// Puts a subtree at an element, unless it is empty. It takes constant time only for elements in ascending order.
    pub fn put(&mut self, element: Element, child: Set) {
        if child.is_empty() {
            return;
        }
        if self.children.last().is_none_or(|(last, _)| *last < element) {
            return self.children.push((element, child));
        }
        match self.position(&element) {
            Ok(at) => self.children[at].1 = child,
            Err(at) => self.children.insert(at, (element, child)),
        }
    }

    #[must_use]
    pub fn union(&self, other: &Set) -> Set {
        let mut merged = self.clone();
        merged.add(other);
        merged
    }

    pub fn add(&mut self, other: &Set) {
        self.member |= other.member;
        let mut added = Vec::new();
        for (element, theirs) in &other.children {
            match self.position(element) {
                Ok(at) => self.children[at].1.add(theirs),
                Err(_) => added.push((element.clone(), theirs.clone())),
            }
        }
        if !added.is_empty() {
            self.children.append(&mut added);
            self.children.sort_by(|a, b| a.0.cmp(&b.0));
        }
    }

    /// Takes the paths of `other` away, each path for itself.
    pub fn subtract(&mut self, other: &Set) {
        self.member &= !other.member;
        self.children.retain_mut(|(element, mine)| {
            if let Some(theirs) = other.child(element) {
                mine.subtract(theirs);
            }
            !mine.is_empty()
        });
    }

    /// Whether a path is in both sets. It takes time for the paths of the smaller one.
    pub fn overlaps(&self, other: &Set) -> bool {
        if self.children.len() < other.children.len() {
            return other.overlaps(self);
        }
        let below = |(element, theirs): &(Element, Set)| {
            self.child(element).is_some_and(|mine| mine.overlaps(theirs))
        };
        (self.member && other.member) || other.children.iter().any(below)
    }

    /// Whether every path of this set is in `other`.
    pub fn is_within(&self, other: &Set) -> bool {
        let below = |(element, mine): &(Element, Set)| {
            other.child(element).is_some_and(|theirs| mine.is_within(theirs))
        };
        (!self.member || other.member) && self.children.iter().all(below)
    }

    /// The node of a path.
    pub fn at(&self, path: &[&str]) -> Option<&Set> {
        path.iter().try_fold(self, |node, element| node.child(element))
    }

    /// It takes time for the paths of the smaller set, because one change is compared with each of many owners.
    #[must_use]
    pub fn intersection(&self, other: &Set) -> Set {
        if other.children.len() < self.children.len() {
            return other.intersection(self);
        }
        let mut common = Self::with_capacity(self.member && other.member, 0);
        for (element, child) in &self.children {
            if let Some(theirs) = other.child(element) {
                common.put(element.clone(), child.intersection(theirs));
            }
        }
        common
    }

    /// The paths of this set that `other` does not have, each path for itself.
    #[must_use]
    pub fn difference(mut self, other: &Set) -> Set {
        self.subtract(other);
        self
    }

    /// Drops a path and all below it.
    pub fn remove_tree(&mut self, path: &[&str]) {
        self.shrink(path, |node| *node = Self::default());
    }

    /// Drops one path, keeping what is below it.
    pub fn remove_member(&mut self, path: &[&str]) {
        self.shrink(path, |node| node.member = false);
    }

    /// Changes the node of a path, and removes the nodes that this leaves empty.
    fn shrink(&mut self, path: &[&str], change: fn(&mut Set)) {
        let Some((first, rest)) = path.split_first() else {
            return change(self);
        };
        if let Ok(at) = self.position(first) {
            self.children[at].1.shrink(rest, change);
            if self.children[at].1.is_empty() {
                self.children.remove(at);
            }
        }
    }

    /// Calls `each` with every path, printed as upstream prints paths: `.spec.containers[name="a"].image`.
    pub fn each_path(&self, each: &mut impl FnMut(&str)) {
        if self.member {
            each("");
        }
        self.each_below(&mut String::new(), each);
    }

    /// As upstream, the members of one level come before those below it.
    fn each_below(&self, path: &mut String, each: &mut impl FnMut(&str)) {
        let length = path.len();
        for (element, _) in self.children.iter().filter(|(_, child)| child.member) {
            push_element(path, element);
            each(path);
            path.truncate(length);
        }
        for (element, child) in self
            .children
            .iter()
            .filter(|(_, child)| !child.children.is_empty())
        {
            push_element(path, element);
            child.each_below(path, each);
            path.truncate(length);
        }
    }

    /// `FieldsV1` as compact JSON.
    pub fn to_text(&self) -> String {
        let mut text = Vec::with_capacity(256);
        self.write(&mut text);
        String::from_utf8(text).expect("JSON is UTF-8")
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        if self.member && !self.children.is_empty() {
            out.extend_from_slice(br#"".":{},"#);
        }
        for (index, (element, child)) in self.children.iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            crate::json::write_string(out, element);
            out.push(b':');
            child.write(out);
        }
        out.push(b'}');
    }

    /// Reads the text of a `FieldsV1`; `None` where it is malformed.
    pub fn parse(text: &str) -> Option<Set> {
        serde_json::from_str(text).ok()
    }
}

impl<'de> Deserialize<'de> for Set {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        reader.deserialize_map(SetVisitor)
    }
}

struct SetVisitor;

impl<'de> Visitor<'de> for SetVisitor {
    type Value = Set;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field set")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Set, A::Error> {
        let (mut member, mut children) = (false, Vec::new());
        while let Some(element) = entries.next_key::<Element>()? {
            if element == "." {
                entries.next_value::<IgnoredAny>()?;
                member = true;
                continue;
            }
            if has_unknown_type(&element) {
                entries.next_value::<IgnoredAny>()?;
                continue;
            }
            let element = canonical(element).ok_or_else(|| de::Error::custom("invalid path element"))?;
            let mut child: Set = entries.next_value()?;
            child.member |= child.children.is_empty();
            children.push((element, child));
        }
        Ok(Set::of(member, children, std::mem::swap))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use std::collections::BTreeSet;

    fn parse(value: &Value) -> Option<Set> {
        Set::parse(&value.to_string())
    }

    #[test]
    fn fields_v1_reads_and_writes() {
        let text = json!({"f:a": {".": {}, "f:b": {}}, "f:c": {"k:{\"x\":1,\"y\":\"z\"}": {".": {}, "f:d": {}}},
            "f:e": {"v:\"w\"": {}}});
        let set = parse(&text).unwrap();
        assert_eq!(set.to_text(), text.to_string());
        let mut paths = Vec::new();
        set.each_path(&mut |path| paths.push(path.to_owned()));
        assert_eq!(
            paths,
            [".a", ".a.b", ".c[x=1,y=\"z\"]", ".c[x=1,y=\"z\"].d", ".e[=\"w\"]"]
        );
        let unordered = json!({"f:c": {"k:{\"y\": \"z\", \"x\": 1}": {}}});
        assert!(
            parse(&unordered)
                .unwrap()
                .at(&["f:c", r#"k:{"x":1,"y":"z"}"#])
                .is_some()
        );
        for bad in [json!([]), json!({"x": {}}), json!({"k:1": {}}), json!({"v:": {}})] {
            assert_eq!(parse(&bad), None, "{bad}");
        }
    }

    #[test]
    fn skips_elements_of_an_unknown_type() {
        let set = parse(&json!({"f:a": {"f:b": {}, "z:c": {"f:d": {}}}})).unwrap();
        assert_eq!(set.to_text(), r#"{"f:a":{"f:b":{}}}"#);
    }

    type Paths = BTreeSet<Vec<String>>;

    fn paths() -> impl Strategy<Value = Paths> {
        prop::collection::btree_set(prop::collection::vec("f:[a-c]", 1..4), 0..12)
    }

    fn set_of(paths: &Paths) -> Set {
        let mut tree = json!({});
        for path in paths {
            path.iter().fold(&mut tree, |node, element| &mut node[element])["."] = json!({});
        }
        parse(&tree).unwrap()
    }

    proptest! {
        #[test]
        fn operations_match_those_on_lists_of_paths(a in paths(), b in paths()) {
            let (left, right) = (set_of(&a), set_of(&b));
            prop_assert_eq!(&Set::parse(&left.to_text()).unwrap(), &left);
            prop_assert_eq!(left.union(&right), set_of(&(&a | &b)));
            prop_assert_eq!(left.intersection(&right), set_of(&(&a & &b)));
            prop_assert_eq!(left.overlaps(&right), !a.is_disjoint(&b));
            prop_assert_eq!(left.is_within(&right), a.is_subset(&b));
            prop_assert_eq!(left.difference(&right), set_of(&(&a - &b)));
        }
    }

    #[test]
    fn sets_combine_path_by_path() {
        let left = parse(&json!({"f:a": {".": {}, "f:b": {}}, "f:c": {}})).unwrap();
        let right = parse(&json!({"f:a": {"f:b": {}}, "f:d": {}})).unwrap();
        assert_eq!(
            left.intersection(&right).to_text(),
            json!({"f:a": {"f:b": {}}}).to_string()
        );
        assert_eq!(
            left.clone().difference(&right).to_text(),
            json!({"f:a": {}, "f:c": {}}).to_string()
        );
        assert_eq!(
            left.union(&right).to_text(),
            json!({"f:a": {".": {}, "f:b": {}}, "f:c": {}, "f:d": {}}).to_string()
        );
    }
}
