//! Reads a manifest file as people save it, and finds the line at which each object begins.

use keelson_machinery::names::is_valid_path_segment_name;
use keelson_machinery::yaml;
use serde_json::Value;

use super::{Key, Mistake, Object};
use crate::io::text::decode;
use crate::io::yaml::split;

/// The objects of a file, or its first mistake.
pub fn objects(bytes: &[u8]) -> Result<Vec<Object>, Mistake> {
    let text = decode(bytes).map_err(|error| Mistake::at(error.line, &error))?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let documents = match json_documents(&text) {
        Some(Ok(documents)) => documents,
        // YAML in flow style looks like JSON at first.
        Some(Err(mistake)) => yaml_documents(&text).map_err(|_| mistake)?,
        None => yaml_documents(&text)?,
    };
    let mut objects = Vec::new();
    for (line, document) in documents {
        flatten(line, document, &mut objects)?;
    }
    Ok(objects)
}

/// Values that follow each other, with their lines; `None` unless the text begins like JSON.
fn json_documents(text: &str) -> Option<Result<Vec<(usize, Value)>, Mistake>> {
    text.trim_start().starts_with(['{', '[']).then(|| {
        let mut stream = serde_json::Deserializer::from_str(text).into_iter();
        let (mut documents, mut line, mut counted) = (Vec::new(), 1, 0);
        loop {
            let start = text.len() - text[stream.byte_offset()..].trim_start().len();
            line += text[counted..start].matches('\n').count();
            counted = start;
            match stream.next() {
                Some(Ok(document)) => documents.push((line, document)),
                Some(Err(error)) => return Err(Mistake::at(error.line(), error)),
                None => return Ok(documents),
            }
        }
    })
}

fn yaml_documents(text: &str) -> Result<Vec<(usize, Value)>, Mistake> {
    let read = |(first, part): (usize, String)| {
        let documents = yaml::documents(part.as_bytes()).map_err(|error| match error {
            yaml::Error::Syntax { line, problem } => {
                Mistake::at(first - 1 + true_line(line, &problem), problem)
            }
            // These errors quote the text, which may be a password.
            _ => Mistake::at(
                first,
                "this document is too complex, or has a bad alias, tag, key or number: \
                put values that begin with *, & or ! in quotes",
            ),
        })?;
        let (_, duplicates) = yaml::document_with_duplicates(part.as_bytes()).unwrap_or_default();
        if let Some(duplicate) = duplicates.first() {
            let problem = format!("{:?} occurs twice; is a '---' missing?", duplicate.path);
            return Err(Mistake::at(first - 1 + duplicate.line as usize, problem));
        }
        Ok((first, Value::Array(documents)))
    };
    split(text).into_iter().map(read).collect()
}

/// Like upstream's, the YAML reader counts lines from 0 in errors of its parser, and from 1 in those of its scanner.
fn true_line(line: Option<u64>, problem: &str) -> usize {
    let from_parser = [
        "did not find expected key",
        "did not find expected '-'",
        "did not find expected ','",
        "did not find expected node",
        "did not find expected <",
    ];
    let is_one_less = from_parser.iter().any(|start| problem.starts_with(start));
    line.map_or(1, |line| line as usize + usize::from(is_one_less))
}

/// Adds a document's object, or the items of its list.
fn flatten(line: usize, mut document: Value, objects: &mut Vec<Object>) -> Result<(), Mistake> {
    let kind = document["kind"].as_str().unwrap_or_default().to_owned();
    let is_list = kind.ends_with("List") && (kind == "List" || document.get("items").is_some());
    let version = document["apiVersion"].clone();
    match if is_list {
        document["items"].take()
    } else {
        document
    } {
        Value::Null => {}
        Value::Array(items) => {
            for mut item in items {
                // The API leaves the type out of the items of a list such as a PodList.
                if let (Some(fields), Some(kind)) = (item.as_object_mut(), kind.strip_suffix("List"))
                    && !kind.is_empty()
                {
                    fields.entry("kind").or_insert(kind.into());
                    fields.entry("apiVersion").or_insert(version.clone());
                }
                flatten(line, item, objects)?;
            }
        }
        body => objects.push(object(line, body)?),
    }
    Ok(())
}

fn object(line: usize, mut body: Value) -> Result<Object, Mistake> {
    if !body.is_object() {
        return Err(Mistake::at(line, "this is not a Kubernetes object"));
    }
    let text = |pointer: &str, is_required: bool| {
        let field = pointer[1..].replace('/', ".");
        let problem = match body.pointer(pointer).unwrap_or(&Value::Null) {
            Value::String(text) if !text.is_empty() || !is_required => {
                // These become parts of a URL, in which the name is escaped.
                let slashes = usize::from(field == "apiVersion");
                let is_segment = |part: &str| {
                    is_valid_path_segment_name(part).is_empty()
                        && (field == "metadata.name" || !part.contains(['?', '#']))
                };
                if text.matches('/').count() <= slashes && text.split('/').all(is_segment) {
                    return Ok(text.clone());
                }
                "is invalid"
            }
            Value::Null if !is_required => return Ok(String::new()),
            Value::Null | Value::String(_) => "is missing",
            _ => "must be text: put it in quotes",
        };
        Err(Mistake::at(line, format!("{field} {problem}")))
    };
    let key = Key {
        api_version: text("/apiVersion", true)?,
        kind: text("/kind", true)?,
        name: text("/metadata/name", true)?,
        namespace: text("/metadata/namespace", false)?,
    };
    // What 'kubectl get -o yaml' adds would make the request fail.
    if let Some(metadata) = body["metadata"].as_object_mut() {
        let assigned = [
            "managedFields",
            "resourceVersion",
            "uid",
            "creationTimestamp",
            "generation",
        ];
        metadata.retain(|field, _| !assigned.contains(&field.as_str()));
    }
    Ok(Object { line, key, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
    const JSON: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}"#;

    fn lines(text: impl AsRef<[u8]>) -> Vec<usize> {
        objects(text.as_ref())
            .unwrap()
            .iter()
            .map(|object| object.line)
            .collect()
    }

    #[test]
    fn reads_files_as_people_save_them() {
        let two = format!("# one\n---\n{A}---\n\n--- # empty\n...\n%YAML 1.1\n---\n{A}---");
        let utf16 =
            |unit: fn(u16) -> [u8; 2]| Vec::from_iter(format!("\u{feff}{two}").encode_utf16().flat_map(unit));
        assert_eq!(lines(&two), [3, 12]);
        assert_eq!(lines(format!("\u{feff}{}", two.replace('\n', "\r\n"))), [3, 12]);
        assert_eq!(lines(two.replace('\n', "\r")), [3, 12]);
        assert_eq!(lines(utf16(u16::to_le_bytes)), [3, 12]);
        assert_eq!(lines(utf16(u16::to_be_bytes)), [3, 12]);
        assert_eq!(lines(format!("{A}\u{feff}---\n{A}")), [1, 5]);
        assert_eq!(lines(format!("{JSON}\n\n{JSON}")), [1, 3]);
        assert_eq!(lines(format!("{JSON}\n---\n{JSON}")), [1, 3]);
        assert_eq!(lines(format!("[{JSON}, {JSON}]")), [1, 1]);
        assert_eq!(
            lines(format!("apiVersion: v1\nkind: List\nitems:\n- {JSON}\n- {JSON}")),
            [1, 1]
        );
        assert_eq!(
            lines("{apiVersion: v1, kind: PodList, items: [{metadata: {name: a}}]}"),
            [1]
        );
        assert_eq!(
            lines("{apiVersion: a.example/v1, kind: AllowList, metadata: {name: a}}"),
            [1]
        );
        assert!(lines("# nothing\n---\n").is_empty());
    }

    #[test]
    fn marker_inside_a_value_stays_text() {
        let found = objects(format!("{A}data:\n  x: |\n    ---\n\n    # y\n").as_bytes()).unwrap();
        assert_eq!(found[0].body["data"]["x"], "---\n\n# y\n");
    }

    #[test]
    fn mistakes_have_the_line_of_the_file() {
        for (second, line, expected) in [
            ("a: 1\n\tb: 2\n", 6, "tab character"),
            ("a:\n  b: 1\n c: 2\n", 7, "did not find expected key"),
            ("a: 1\nb: c: d\n", 6, "mapping values"),
            ("a: b: c\n", 5, "mapping values"),
            ("  a: 1\nb: 2\n", 6, "document start"),
            (&format!("{A}{A}"), 8, "is a '---' missing"),
            ("# x\nkind: Pod\n", 6, "apiVersion is missing"),
            (
                &A.replace("name: a", "generateName: a"),
                5,
                "metadata.name is missing",
            ),
            (&A.replace("name: a", "name: 7"), 5, "put it in quotes"),
            (&A.replace("name: a", "name: ../a"), 5, "metadata.name is invalid"),
            ("just text\n", 5, "not a Kubernetes object"),
        ] {
            let mistake = objects(format!("{A}---\n{second}").as_bytes()).expect_err(second);
            assert!(
                mistake.line == line && mistake.problem.contains(expected),
                "{second}: {mistake:?}"
            );
        }
        assert_eq!(objects(b"a: 1\nb: caf\xe9\n").err().unwrap().line, 2);
        assert_eq!(
            objects(format!("{JSON}\n{{\n\"a\" 1}}").as_bytes())
                .err()
                .unwrap()
                .line,
            3
        );
    }

    #[test]
    fn mistakes_quote_no_value() {
        for value in [
            "*hunter2",
            "!!int hunter2",
            "{[hunter2]: 1}",
            "@hunter2",
            "\"hunter2",
            "!hunter2!x y",
        ] {
            let mistake = objects(format!("{A}password: {value}\n").as_bytes()).expect_err(value);
            assert!(!mistake.problem.contains("hunter2"), "{mistake:?}");
        }
    }
}
