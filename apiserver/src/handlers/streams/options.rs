//! Builds the options object that admission sees for a connect request, such as `PodExecOptions`.

use keelson_machinery::{GroupVersionKind, Value};
use keelson_schema::resources::SubresourceInfo;
use keelson_schema::types::{self, Shape};
use serde_json::json;

use crate::wire::Query;

/// The kind of the options, and the options as the query has them; `path` is what follows `/proxy`.
pub fn of(info: &SubresourceInfo, query: &Query, path: &str) -> (GroupVersionKind, Value) {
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
                let values = query.all(name).filter_map(|text| match **item {
                    Shape::Int32 => text.parse::<i32>().ok().map(Value::from),
                    _ => Some(text.into()),
                });
                Some(values.collect::<Vec<Value>>())
                    .filter(|values| !values.is_empty())
                    .map(Value::from)
            }
            _ if name == "path" && !path.is_empty() => Some(path.into()),
            _ => query.get(name).map(Value::from),
        };
        if let Some(value) = value {
            options[name] = value;
        }
    }
    (kind, options)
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
        assert_eq!(made("portforward", "ports=80&ports=x", "")["ports"], json!([80]));
        assert_eq!(made("proxy", "", "/a")["path"], "/a");
    }
}
