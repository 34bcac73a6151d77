//! Requests generated from the grammars in `grammars/`.
//!
//! A rule lists one alternative per line. `%{name}` expands a rule, and `%{"name"}` expands it into a JSON string. At
//! the depth limit only alternatives without references are chosen, and the first, which must therefore lead to an end.
//! In a case, `$case` is its number and `$step` the number of the line.
//!
//! A suite's `subjects` are sets of rules that replace the grammar's. Its cases take them in turn, each at least once.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use serde::Deserialize;
use serde_json::Value;

use crate::case::{APPLY, Case, JSON, MERGE_PATCH, Request, Suite};

/// Grammars of single requests.
pub const REQUESTS: &[&str] = &[
    "schemas.yaml",
    "cel.yaml",
    "custom-resources.yaml",
    "pod-security.yaml",
];
/// Grammars whose cases store objects and change them many times.
pub const HISTORIES: &[&str] = &["histories.yaml"];
/// Grammars whose cases start with an object that an older release stored.
pub const STORED_FORMS: &[&str] = &["stored-forms.yaml"];

type Rules = BTreeMap<String, String>;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Grammar {
    suites: Vec<Template>,
    rules: Rules,
}

/// Requests are written `METHOD PATH [BODY]`, one per line.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Template {
    name: String,
    depth: usize,
    setup: String,
    case: String,
    teardown: String,
    subjects: Vec<Rules>,
}

pub fn suites(random: &mut StdRng, requests: usize, directory: &Path, files: &[&str]) -> Result<Vec<Suite>> {
    let mut all = Grammar::default();
    for file in files {
        let grammar: Grammar = keelson_machinery::yaml::from_slice(&std::fs::read(directory.join(file))?)
            .with_context(|| (*file).to_owned())?;
        all.suites.extend(grammar.suites);
        all.rules.extend(grammar.rules);
    }
    let cases = requests.div_ceil(all.suites.len());
    all.suites
        .iter()
        .map(|template| all.suite(template, cases, random))
        .collect()
}

impl Grammar {
    fn suite(&self, template: &Template, cases: usize, random: &mut StdRng) -> Result<Suite> {
        let mut requests = |lines: &str, case: usize| -> Result<Vec<Request>> {
            let subject = template.subjects.iter().cycle().nth(case);
            self.expand(lines, subject, template.depth, random)?
                .replace("$case", &case.to_string())
                .lines()
                .enumerate()
                .map(|(step, line)| request(&line.replace("$step", &step.to_string())))
                .collect()
        };
        let cases = (0..cases.max(template.subjects.len()))
            .map(|number| Ok(Case::new(number.to_string(), requests(&template.case, number)?)));
        Ok(Suite {
            name: template.name.clone(),
            cases: cases.collect::<Result<_>>()?,
            setup: requests(&template.setup, 0)?,
            teardown: requests(&template.teardown, 0)?,
        })
    }

    fn expand(
        &self,
        text: &str,
        subject: Option<&Rules>,
        depth: usize,
        random: &mut StdRng,
    ) -> Result<String> {
        let mut parts = text.split("%{");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (reference, rest) = part.split_once('}').context("unclosed rule reference")?;
            let name = reference.trim_matches('"');
            let alternatives = subject
                .and_then(|rules| rules.get(name))
                .or_else(|| self.rules.get(name))
                .with_context(|| format!("unknown rule {name}"))?
                .lines();
            let allowed = alternatives
                .enumerate()
                .filter(|(index, line)| depth > 0 || *index == 0 || !line.contains("%{"));
            let (_, chosen) = allowed.choose(random).unwrap_or_default();
            let text = self.expand(chosen, subject, depth.saturating_sub(1), random)?;
            expanded += &if name == reference {
                text
            } else {
                Value::from(text).to_string()
            };
            expanded += rest;
        }
        Ok(expanded)
    }
}

fn request(line: &str) -> Result<Request> {
    // Its response is not compared, because a controller in the server may have written before it or not.
    if let Some(line) = line.strip_prefix("PREPARE ") {
        return request(line).map(|prepared| Request {
            wait: true,
            ..prepared
        });
    }
    let (method, rest) = line.split_once(' ').unwrap_or((line, ""));
    let (path, body) = rest.split_once(' ').unwrap_or((rest, "null"));
    // Parsing keeps the last of repeated keys, so alternatives can override each other.
    let body: Value = serde_json::from_str(body).with_context(|| format!("generated {line}"))?;
    Ok(match method {
        "POST" => Request::post(path, body),
        "TABLE" => Request::post(path, body).table(),
        "PATCH" => Request::patch(path, MERGE_PATCH, body),
        "APPLY" => Request::patch(path, APPLY, body),
        "CLIENT-APPLY" => client_side_apply(path, body),
        "PUT" => Request::new("PUT", path, JSON, body),
        "GET" => Request::get(path),
        "DELETE" => Request::delete(path),
        "STORE" => Request::store(path, &body),
        "WAIT" => Request::wait_for(path),
        _ => bail!("unknown method in {line}"),
    })
}

/// What `kubectl apply` sends for an existing object, except that it removes no field.
fn client_side_apply(path: &str, mut object: Value) -> Request {
    let noted = object.to_string();
    object["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"] = noted.into();
    Request::patch(path, MERGE_PATCH, object).query("fieldManager=kubectl-client-side-apply")
}
