//! `/logs/?query=`: the logs of the node's services, from the journal or from files below `/var/log`.

use super::{Answer, system_logs, text};
use crate::settings::limits;
use crate::system::program;
use http::StatusCode;
use jiff::Timestamp;
use keelson_machinery::field::{FieldErrors, Path as Field};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::Semaphore;

const SERVICES_MAX: usize = 4;
const SERVICE_BYTES_MAX: usize = 256;
const TAIL_LINES_MAX: i64 = 100_000;
const TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 64 << 10;

static RUNNING: Semaphore = Semaphore::const_new(limits::LOG_QUERIES_MAX);

#[derive(Debug, Default, PartialEq)]
struct Options {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    tail_lines: Option<i64>,
    boot: Option<i64>,
    pattern: Option<String>,
}

#[derive(Debug, Default, PartialEq)]
struct Query {
    services: Vec<String>,
    files: Vec<String>,
    options: Options,
}

/// Reads a parameter, of which an empty one counts as absent.
fn parameter<T: std::str::FromStr>(
    pairs: &[(String, String)],
    name: &str,
    why: &str,
    errors: &mut FieldErrors,
) -> Option<T> {
    let (_, value) = pairs
        .iter()
        .find(|(key, value)| key == name && !value.is_empty())?;
    value
        .parse()
        .map_err(|_| errors.invalid(&Field::new(name), value.as_str(), why))
        .ok()
}

impl Query {
    fn parse(text: &str) -> Result<Self, FieldErrors> {
        let pairs: Vec<_> = url::form_urlencoded::parse(text.as_bytes())
            .into_owned()
            .collect();
        let mut errors = FieldErrors::default();
        let names: Vec<_> = pairs
            .iter()
            .filter(|(key, _)| key == "query")
            .map(|(_, name)| name.clone())
            .collect();
        let given = names.iter().filter(|name| !name.trim().is_empty()).cloned();
        let (files, services): (Vec<_>, Vec<_>) = given.partition(|name| name.contains(['/', '\\']));
        if !names.is_empty() && files.is_empty() && services.is_empty() {
            errors.invalid(&Field::new("query"), names, "query cannot be empty");
        }
        let options = Options {
            since: parameter(&pairs, "sinceTime", "invalid time format", &mut errors),
            until: parameter(&pairs, "untilTime", "invalid time format", &mut errors),
            boot: parameter(&pairs, "boot", "must be an integer", &mut errors),
            tail_lines: parameter(&pairs, "tailLines", "must be an integer", &mut errors),
            pattern: parameter(&pairs, "pattern", "", &mut errors),
        };
        errors
            .is_empty()
            .then_some(Self {
                services,
                files,
                options,
            })
            .ok_or(errors)
    }

    fn validate(&self, root: &Path) -> FieldErrors {
        let (mut errors, query) = (FieldErrors::default(), Field::new("query"));
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte);
        for service in &self.services {
            if service.len() > SERVICE_BYTES_MAX {
                errors.too_long(&query, SERVICE_BYTES_MAX);
            } else if !service.bytes().all(is_safe) {
                errors.invalid(&query, service.as_str(), "input contains unsupported characters");
            }
        }
        if self.services.len() > SERVICES_MAX {
            errors.too_many(&query, self.services.len(), SERVICES_MAX);
        }
        let problem = match (self.files.as_slice(), self.services.is_empty()) {
            ([], true) => {
                errors.required(&query, "cannot be empty with options");
                None
            }
            ([], false) => None,
            (_, false) => Some("cannot specify a file and service"),
            ([_], _) if self.options != Options::default() => Some("cannot specify file with options"),
            ([file], _) => system_logs::locate(root, file)
                .err()
                .map(|_| "no such file or directory"),
            _ => Some("cannot specify more than one file"),
        };
        if let Some(why) = problem {
            errors.invalid(&query, self.files.clone(), why);
        }
        self.options.validate(&mut errors);
        errors
    }
}

impl Options {
    fn validate(&self, errors: &mut FieldErrors) {
        if let Some(until) = self.until.filter(|until| self.since > Some(*until)) {
            errors.invalid(
                &Field::new("untilTime"),
                until.to_string(),
                "must be after `sinceTime`",
            );
        }
        if let Some(boot) = self.boot.filter(|boot| *boot > 0) {
            errors.invalid(&Field::new("boot"), boot, "must be less than 1");
        }
        if let Some(lines) = self
            .tail_lines
            .filter(|lines| !(0..=TAIL_LINES_MAX).contains(lines))
        {
            errors.invalid(
                &Field::new("tailLines"),
                lines,
                format!("must be between 0 and {TAIL_LINES_MAX}, inclusive"),
            );
        }
        if let Some(pattern) = &self.pattern
            && let Err(error) = regex_syntax::ast::parse::Parser::new().parse(pattern)
        {
            errors.invalid(&Field::new("pattern"), pattern.as_str(), error.kind().to_string());
        }
    }

    /// The arguments of journalctl. Each value is joined to its option, so that none can become an option itself.
    fn arguments(&self, units: &[String]) -> Vec<String> {
        let mut arguments = ["--utc", "--no-pager", "--output=short-precise"]
            .map(String::from)
            .to_vec();
        arguments.extend(self.since.map(|time| format!("--since=@{}", time.as_second())));
        arguments.extend(self.until.map(|time| format!("--until=@{}", time.as_second())));
        arguments.extend(self.tail_lines.map(|lines| format!("--lines={lines}")));
        arguments.extend(self.boot.map(|boot| format!("--boot={boot}")));
        arguments.extend(self.pattern.iter().map(|pattern| format!("--grep={pattern}")));
        arguments.extend(units.iter().map(|unit| format!("--unit={unit}")));
        arguments
    }
}

/// `None` if the request has no parameters of a query. `path` is the part after `/logs/`.
pub(super) fn serve(root: &Path, path: &str, parameters: &str) -> Option<Answer> {
    let query = match Query::parse(parameters) {
        Ok(query) if query == Query::default() => return None,
        Ok(query) => query,
        Err(errors) => return Some(text(StatusCode::BAD_REQUEST, format!("{errors}\n"))),
    };
    let errors = query.validate(root);
    Some(if !path.is_empty() {
        text(StatusCode::NOT_ACCEPTABLE, "path not allowed in query mode\n")
    } else if !errors.is_empty() {
        text(StatusCode::NOT_ACCEPTABLE, format!("{errors}\n"))
    } else if let [file] = query.files.as_slice() {
        system_logs::serve_decoded(root, file)
    } else {
        stream(root.to_owned(), query)
    })
}

fn stream(root: PathBuf, query: Query) -> Answer {
    let Ok(permit) = RUNNING.try_acquire() else {
        return text(
            StatusCode::TOO_MANY_REQUESTS,
            "too many log queries are running\n",
        );
    };
    let (mut writer, reader) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let _permit = permit;
        // The client may have gone. Dropping the call ends journalctl.
        if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, copy(&root, query, &mut writer)).await {
            tracing::debug!(%error, "log query failed");
        }
    });
    system_logs::stream(reader)
}

async fn copy(root: &Path, query: Query, out: &mut DuplexStream) -> io::Result<()> {
    // A host without a journal has only files.
    let units = program::run("journalctl", &["--field", "_SYSTEMD_UNIT"], TIMEOUT)
        .await
        .unwrap_or_default();
    let is_unit = |service: &String| {
        units
            .lines()
            .any(|unit| unit == service || unit.strip_suffix(".service") == Some(service))
    };
    let (units, others): (Vec<_>, Vec<_>) = query.services.into_iter().partition(is_unit);
    if !units.is_empty() {
        let mut command = program::command("journalctl", &[]);
        command
            .args(query.options.arguments(&units))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn()?;
        if let Some(mut output) = child.stdout.take() {
            tokio::io::copy(&mut output, out).await?;
        }
        out.write_all(&child.wait_with_output().await?.stderr).await?;
    }
    if !others.is_empty() && query.options != Options::default() {
        let names = others.join(" ");
        let note = format!(
            "\noptions present and query resolved to log files for [{names}]\ntry without specifying options\n"
        );
        return out.write_all(note.as_bytes()).await;
    }
    for service in others {
        let names = [
            service.clone(),
            format!("{service}.log"),
            format!("{service}/{service}.log"),
        ];
        match names
            .iter()
            .find_map(|name| system_logs::open(root, name).ok().flatten())
        {
            Some(mut file) => drop(tokio::io::copy(&mut file, out).await?),
            None => {
                out.write_all(format!("\nlog not found for {service}\n").as_bytes())
                    .await?
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn answers_or_refuses_queries() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("log");
        std::fs::create_dir_all(root.join("no-unit")).unwrap();
        std::fs::write(root.join("no-unit/no-unit.log"), "line").unwrap();
        std::fs::write(directory.path().join("outside"), "other").unwrap();
        for (parameters, status, body) in [
            (
                "query=no-unit&query=absent",
                200,
                "line\nlog not found for absent\n",
            ),
            ("query=/no-unit/no-unit.log", 200, "line"),
            ("query=no-unit&tailLines=1", 200, "try without specifying options"),
            ("query=../outside", 406, "no such file"),
            ("query=+", 400, "query cannot be empty"),
            ("query=a&sinceTime=now", 400, "invalid time format"),
            ("query=a%20b", 406, "unsupported characters"),
            (
                "query=a&query=b&query=c&query=d&query=e",
                406,
                "must have at most 4 items",
            ),
            ("query=a&query=/b", 406, "cannot specify a file and service"),
            ("tailLines=100001", 406, "must be between 0 and 100000"),
            ("query=a&boot=1&pattern=(", 406, "unclosed group"),
        ] {
            let answer = serve(&root, "", parameters).unwrap();
            assert_eq!(answer.status(), status, "{parameters}");
            let text = answer.into_body().collect().await.unwrap().to_bytes();
            assert!(
                String::from_utf8_lossy(&text).contains(body),
                "{parameters}: {text:?}"
            );
        }
        assert!(serve(&root, "file", "other=1").is_none());
    }

    #[test]
    fn values_stay_joined_to_their_options() {
        let query =
            Query::parse("query=-f&pattern=--all&boot=-1&sinceTime=1970-01-01T01:00:07%2B01:00").unwrap();
        assert_eq!(
            query.options.arguments(&query.services)[3..],
            ["--since=@7", "--boot=-1", "--grep=--all", "--unit=-f"]
        );
    }
}
