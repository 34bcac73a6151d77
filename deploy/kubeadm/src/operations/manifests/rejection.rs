//! Says why an object was rejected without the API server's message, which may quote a value. Nodes and tenants can
//! read the status and the events, but not the files.

use kube::core::Status;
use regex::Regex;

use crate::io::text::describe;

const ADVICE: &str = "'kubectl apply --server-side --dry-run=server -f FILE' says more";

pub(crate) fn explain(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => {
            format!(
                "{}; {ADVICE}",
                faulty_field(status).unwrap_or_else(|| reason(status.code).to_owned())
            )
        }
        Some(kube::Error::SerdeError(_)) => "the API server's answer cannot be read".to_owned(),
        _ => describe(error),
    }
}

fn reason(code: u16) -> &'static str {
    match code {
        403 => "it is forbidden, for example by a quota or an admission policy",
        404 => "its namespace does not exist",
        401 | 429 | 502.. => "the API server cannot take it now",
        _ => "the API server or a webhook rejects it",
    }
}

fn faulty_field(status: &Status) -> Option<String> {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    let (field, problem) = match causes.find(|cause| !cause.field.is_empty()) {
        Some(cause) if cause.reason == "FieldValueRequired" => (cause.field.as_str(), "is missing"),
        Some(cause) => (cause.field.as_str(), "is invalid"),
        None => {
            let typed = r"^failed to create typed patch object \([^)]*\): (?:errors:\s+)?\.(\S+): (field not|expected)";
            let (_, [field, problem]) = Regex::new(typed).ok()?.captures(&status.message)?.extract();
            (
                field,
                if problem == "expected" {
                    "has the wrong type"
                } else {
                    "is unknown"
                },
            )
        }
    };
    // The entries of a list are named by their values.
    let field = Regex::new(r#"\[(?:"(?:[^"\\]|\\.)*"|[^\]])*\]?"#)
        .ok()?
        .replace_all(field, "[]");
    Some(format!("the field {field} {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_field_but_no_value() {
        let typed = "failed to create typed patch object (default/a; /v1, Kind=Pod)";
        for (message, expected) in [
            (
                format!(r#"{typed}: .spec.env[name="4711"].value: expected string, got 4711"#),
                "the field spec.env[].value has the wrong type",
            ),
            (
                format!("{typed}: .spec.colour: field not declared in schema"),
                "the field spec.colour is unknown",
            ),
            (
                "webhook denied 4711".to_owned(),
                "the API server or a webhook rejects it",
            ),
        ] {
            let error = kube::Error::Api(Box::new(Status::failure(&message, "").with_code(500)));
            assert_eq!(explain(&error.into()), format!("{expected}; {ADVICE}"));
        }
    }
}
