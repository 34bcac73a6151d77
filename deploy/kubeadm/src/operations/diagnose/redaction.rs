//! Removes secrets from documents by their position, and from text by their form.

use regex::Regex;
use serde_json::Value;

const REDACTED: &str = "<redacted>";
/// Fields below which operators can put anything.
const OPAQUE_FIELDS: [&str; 3] = ["extraEnvs", "patches", "staticPodURLHeader"];
/// Shorter values, such as `true`, would be found everywhere.
const KNOWN_BYTES_MIN: usize = 6;
/// The end of the name of a flag or field that holds a secret.
const SECRET_NAME: &str = "(?i:token|password|passwd|secret|credentials?|header|(?:api|access|certificate|private)[-_]?key|key-data)";

pub(super) struct Redactor {
    secret_name: Regex,
    /// Each matches a secret, after a first group that stays.
    patterns: Vec<Regex>,
    /// The values that were removed from documents.
    known: Vec<String>,
}

impl Redactor {
    pub(super) fn new() -> Result<Self, regex::Error> {
        let patterns = [
            r"()-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?-----END [A-Z ]*PRIVATE KEY-----|.*)",
            r"(?-u:\b)([a-z0-9]{6}\.)[a-z0-9]{16}(?-u:\b)",
            r"()eyJ[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]*",
            r"((?i:bearer|authorization: basic) )[A-Za-z0-9._~+/=-]+",
            r"(://)[^/\s@]+@",
            r#"(?m)^(Environment="?[^=\n]*=).*"#,
            &format!(r#"("--[a-z-]*{SECRET_NAME}=)(?:[^"\\\n]|\\.)*"#),
            &format!(
                r#"({SECRET_NAME}(?:=|\\?":\s*))(?:"(?:[^"\\\n]|\\.)*"|\\"[^"\n]*"|[^\s"\[{{][^\s,}}]*)"#
            ),
        ];
        Ok(Self {
            secret_name: Regex::new(&format!("{SECRET_NAME}$"))?,
            patterns: patterns.into_iter().map(Regex::new).collect::<Result<_, _>>()?,
            known: Vec::new(),
        })
    }

    /// Redacts a document, and remembers its secrets for [`Self::text`].
    pub(super) fn document(&mut self, mut document: Value) -> Value {
        self.visit(&mut document, false);
        document
    }

    fn visit(&mut self, value: &mut Value, secret: bool) {
        match value {
            Value::String(text) if secret => {
                let removed = std::mem::replace(text, REDACTED.to_owned());
                self.known
                    .extend((removed.len() >= KNOWN_BYTES_MIN).then_some(removed));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.visit(item, secret)),
            Value::Object(fields) => {
                let name = fields.get("name").and_then(Value::as_str);
                let is_secret_flag = name.is_some_and(|name| self.secret_name.is_match(name));
                for (key, field) in fields.iter_mut() {
                    let is_secret = match key.as_str() {
                        "name" | "target" | "kind" | "op" | "path" => false,
                        "value" => secret || is_secret_flag,
                        key => secret || OPAQUE_FIELDS.contains(&key) || self.secret_name.is_match(key),
                    };
                    self.visit(field, is_secret);
                }
            }
            _ => {}
        }
    }

    pub(super) fn text(&self, text: &str) -> String {
        let known = self
            .known
            .iter()
            .fold(text.to_owned(), |text, secret| text.replace(secret, REDACTED));
        let replacement = format!("${{1}}{REDACTED}");
        self.patterns.iter().fold(known, |text, pattern| {
            pattern.replace_all(&text, &replacement).into_owned()
        })
    }
}
