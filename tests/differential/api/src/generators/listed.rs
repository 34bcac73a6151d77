//! The fixed requests of `requests.yaml`: regression cases and input that the schema does not suggest.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::case::{self, Case, Request, Suite};

/// The file maps a case's name to its requests, each a request line followed by any number of bodies.
pub fn suites(path: &Path) -> Result<Vec<Suite>> {
    let listed: BTreeMap<String, Vec<Vec<Value>>> =
        keelson_machinery::yaml::from_slice(&std::fs::read(path)?)?;
    let mut suites = Vec::new();
    for (name, rows) in listed {
        let mut suite = Suite {
            name: format!("listed/{name}"),
            ..Suite::default()
        };
        for row in &rows {
            let (line, bodies) = row.split_first().context("empty row")?;
            for body in bodies {
                let request = request(line.as_str().unwrap_or(""), body)?;
                if request.path.contains("dryRun") {
                    suite
                        .cases
                        .push(Case::new(format!("{body} {line}"), vec![request]));
                } else {
                    suite.setup.push(request);
                }
            }
        }
        suites.push(suite);
    }
    Ok(suites)
}

fn request(line: &str, body: &Value) -> Result<Request> {
    if let Some(plain) = line.strip_prefix("TABLE-") {
        return request(plain, body).map(Request::table);
    }
    let (form, path) = line
        .split_once(' ')
        .with_context(|| format!("no path in {line:?}"))?;
    let (method, content_type) = match form {
        "WAIT" => return Ok(Request::wait_for(path)),
        "STORE" => return Ok(Request::store(path, body)),
        "GET" | "POST" | "PUT" | "DELETE" => (form, case::JSON),
        "POST-YAML" => ("POST", case::YAML),
        "JSON-PATCH" => ("PATCH", case::JSON_PATCH),
        "MERGE" => ("PATCH", case::MERGE_PATCH),
        "STRATEGIC" => ("PATCH", case::STRATEGIC_PATCH),
        "APPLY" => ("PATCH", case::APPLY),
        _ => bail!("unknown request form {form}"),
    };
    let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
    Ok(Request::new(
        method,
        &path.replace('~', "namespaces/default"),
        content_type,
        body,
    ))
}
