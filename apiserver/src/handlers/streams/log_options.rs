//! Validates the query of a request for a pod's log, before the pod is read.

use std::num::IntErrorKind;

use keelson_machinery::time::WideTime;
use keelson_machinery::{FieldErrors, GroupKind, Path, Status};

use crate::wire::Query;

/// An empty value is the same as none.
///
/// # Errors
/// 400 for a value that cannot be read, and 422 for one that is not allowed.
pub(super) fn validate(query: &Query, pod_name: &str) -> Result<(), Status> {
    let given = |name: &str| query.get(name).filter(|text| !text.is_empty());
    let number = |name: &str| given(name).map(integer).transpose();
    let seconds = number("sinceSeconds")?;
    let time = given("sinceTime").map(WideTime::parse).transpose();
    let time = time.map_err(|error| Status::bad_request(error.to_string()))?;
    let mut errors = FieldErrors::default();
    if let Some(lines @ ..0) = number("tailLines")? {
        errors.invalid(
            &Path::new("tailLines"),
            lines,
            "must be greater than or equal to 0",
        );
    }
    if let Some(bytes @ ..1) = number("limitBytes")? {
        errors.invalid(&Path::new("limitBytes"), bytes, "must be greater than 0");
    }
    if seconds.is_some() && time.is_some() {
        let detail = "at most one of `sinceTime` or `sinceSeconds` may be specified";
        errors.forbidden(&Path::default().key(""), detail);
    } else if let Some(seconds @ ..1) = seconds {
        errors.invalid(&Path::new("sinceSeconds"), seconds, "must be greater than 0");
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(
            &GroupKind::new("", "PodLogOptions"),
            pod_name,
            &errors,
        )),
    }
}

fn integer(text: &str) -> Result<i64, Status> {
    text.parse::<i64>().map_err(|error| {
        let why = match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
            _ => "invalid syntax",
        };
        Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: {why}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_option() {
        let check = |query| validate(&Query::parse(Some(query)), "web");
        check("tailLines=0&limitBytes=1&sinceSeconds=1&sinceTime=").unwrap();
        for (query, code, text) in [
            ("tailLines=-3", 422, "tailLines: Invalid value: -3"),
            ("limitBytes=0", 422, "limitBytes: Invalid value: 0"),
            ("sinceSeconds=0", 422, "sinceSeconds: Invalid value: 0"),
            (
                "sinceSeconds=5&sinceTime=2026-02-03T04:05:06Z",
                422,
                "at most one of",
            ),
            ("tailLines=few", 400, "\"few\": invalid syntax"),
            ("sinceTime=noon", 400, "\"noon\""),
        ] {
            let refusal = check(query).unwrap_err();
            assert!(
                refusal.code == code && refusal.message.contains(text),
                "{query}: {refusal}"
            );
        }
    }
}
