//! Builds the options object that admission sees for a connect request, such as `PodExecOptions`.

use keelson_machinery::{GroupVersionKind, Status, Value};
use keelson_schema::resources::SubresourceInfo;
use keelson_schema::types::{self, Shape};
use serde_json::json;

use crate::wire::Query;

/// The kind of the options, and the options as the query has them; `path` is what follows `/proxy`.
///
/// # Errors
/// 400 for a port that is not a number.
pub fn of(info: &SubresourceInfo, query: &Query, path: &str) -> Result<(GroupVersionKind, Value), Status> {
    let kind = GroupVersionKind {
        group: info.group.clone(),
        version: info.version.clone(),
        kind: info.kind.clone(),
    };
    let mut options = json!({"kind": kind.kind, "apiVersion": kind.api_version()});
    let fields = types::of_kind(&kind).map_or(&[][..], |def| &def.fields);
    for field in fields
        .iter()
        .filter(|field| !matches!(&*field.name, "kind" | "apiVersion"))
    {
        let name = &*field.name;
        let value = match &field.shape {
            Shape::Bool => query.flag(name).map(Value::from),
            Shape::List(item) => {
                let values: Vec<Value> = match **item {
                    Shape::Int32 => query
                        .all(name)
                        .flat_map(|list| list.split(','))
                        .map(port)
                        .collect::<Result<_, _>>()?,
                    _ => query.all(name).map(Value::from).collect(),
                };
                (!values.is_empty()).then(|| values.into())
            }
            // A `path` in the query belongs to the backend.
            _ if name == "path" => (!path.is_empty()).then(|| path.into()),
            _ => query.get(name).map(Value::from),
        };
        if let Some(value) = value {
            options[name] = value;
        }
    }
    Ok((kind, options))
}

fn port(text: &str) -> Result<Value, Status> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let why = match text.parse::<u16>() {
        Ok(port) if is_number => return Ok(port.into()),
        _ if is_number => "value out of range",
        _ => "invalid syntax",
    };
    Err(Status::bad_request(format!(
        "cannot convert to []int32: strconv.ParseUint: parsing {text:?}: {why}"
    )))
}

/// The options as query parameters, with one pair for each item of a list.
pub(super) fn pairs(options: &Value) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    for (name, value) in options.as_object().into_iter().flatten() {
        for item in value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice)
        {
            match item {
                Value::Null => {}
                Value::String(text) => pairs.push((name.clone(), text.clone())),
                other => pairs.push((name.clone(), other.to_string())),
            }
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_schema::resources;

    #[test]
    fn queries_become_objects() {
        let pods = resources::find("", "v1", "pods").unwrap();
        let made = |subresource: &str, query: &str, path: &str| {
            of(
                pods.subresource(subresource).unwrap(),
                &Query::parse(Some(query)),
                path,
            )
            .unwrap()
            .1
        };
        assert_eq!(
            made(
                "exec",
                "command=ls&command=-l&stdin=true&tty=false&container=a",
                ""
            ),
            json!({"kind": "PodExecOptions", "apiVersion": "v1", "command": ["ls", "-l"], "stdin": true,
                "tty": false, "container": "a"})
        );
        let mut onward = pairs(&made("portforward", "ports=80&ports=22,23", ""));
        onward.retain(|(name, _)| name == "ports");
        assert_eq!(
            Vec::from_iter(onward.iter().map(|(_, port)| port.as_str())),
            ["80", "22", "23"]
        );
        assert_eq!(made("proxy", "", "/a")["path"], "/a");
    }
}
