//! The subset of systemd's unit file syntax that kubeadm writes.

use std::time::Duration;

use nix::sys::signal::Signal;

/// A service to run.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    pub name: String,
    pub command: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub after: Vec<String>,
    pub notify: bool,
    pub restart: bool,
    pub restart_delay: Duration,
    pub stop_timeout: Duration,
    pub restart_signal: Signal,
    pub descriptors_max: usize,
}

/// Parses one file; `Err` says what is missing.
pub fn parse(name: &str, text: &str) -> Result<Service, String> {
    let joined = text.replace("\\\n", " ");
    let value = |key: &str| {
        joined
            .lines()
            .rev()
            .find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('=').map(str::trim))
    };
    let values = |key| {
        joined
            .lines()
            .filter_map(move |line| line.trim().strip_prefix(key))
    };
    let mut assignments: Vec<String> = values("Environment=")
        .flat_map(|line| words(&line.replace("%%", "%")))
        .collect();
    for file in values("EnvironmentFile=-") {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        assignments.extend(
            text.lines()
                .filter(|line| !line.starts_with('#'))
                .map(|line| words(line).join(" ")),
        );
    }
    let pairs = assignments
        .iter()
        .filter_map(|assignment| assignment.split_once('='));
    let environment: Vec<_> = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let expand = |word: String| match word.strip_prefix('$').filter(|name| !name.starts_with('$')) {
        Some(name) => environment
            .iter()
            .rfind(|pair| pair.0 == name)
            .map(|pair| words(&pair.1))
            .unwrap_or_default(),
        None => vec![word.replace("$$", "$").replace("%%", "%")],
    };
    let command: Vec<String> = words(value("ExecStart").unwrap_or(""))
        .into_iter()
        .flat_map(expand)
        .collect();
    if command.is_empty() {
        return Err(format!("{name}.service has no ExecStart"));
    }
    let after = value("After").unwrap_or("").split_whitespace();
    Ok(Service {
        name: name.to_owned(),
        command,
        environment,
        after: after
            .filter_map(|unit| unit.strip_suffix(".service"))
            .map(str::to_owned)
            .collect(),
        notify: value("Type") == Some("notify"),
        restart: value("Restart") == Some("always"),
        restart_delay: duration(value("RestartSec"), Duration::from_millis(100)),
        restart_signal: value("RestartKillSignal")
            .and_then(|name| name.parse().ok())
            .unwrap_or(Signal::SIGTERM),
        descriptors_max: value("FileDescriptorStoreMax")
            .and_then(|count| count.parse().ok())
            .unwrap_or(0),
        stop_timeout: duration(value("TimeoutStopSec"), Duration::from_secs(90)),
    })
}

/// Splits at white space outside quotes and resolves `\"`, `\\` and `\xNN`.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        let literal = match c {
            c if c.is_ascii_whitespace() && quote.is_none() => {
                words.extend(word.take());
                continue;
            }
            '"' | '\'' if quote.is_none_or(|open| open == c) => {
                quote = quote.xor(Some(c));
                None
            }
            '\\' => match chars.next() {
                Some('x') => u8::from_str_radix(&chars.by_ref().take(2).collect::<String>(), 16)
                    .ok()
                    .map(char::from),
                other => other,
            },
            c => Some(c),
        };
        word.get_or_insert_default().extend(literal);
    }
    words.extend(word);
    words
}

/// `200ms`, `30s` or bare seconds.
fn duration(text: Option<&str>, default: Duration) -> Duration {
    let Some(text) = text else { return default };
    let parsed = match text.strip_suffix("ms") {
        Some(millis) => millis.parse().map(Duration::from_millis),
        None => text.trim_end_matches('s').parse().map(Duration::from_secs),
    };
    parsed.unwrap_or(default)
}

/// Every unit after those it names; units in a cycle keep the order they came in.
pub fn ordered(services: Vec<Service>) -> Vec<Service> {
    let mut waiting = services;
    let mut order: Vec<Service> = Vec::new();
    while !waiting.is_empty() {
        let free = waiting.iter().position(|one| {
            !one.after.iter().any(|name| {
                waiting
                    .iter()
                    .any(|other| other.name == *name && other.name != one.name)
            })
        });
        order.push(waiting.remove(free.unwrap_or(0)));
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_units_parse() {
        let text = "[Unit]\nAfter=network-online.target b.service\n[Service]\nType=notify\n\
            ExecStart=/bin/a \\\n    --x=1\n\
                    Restart=always\nRestartSec=200ms\nTimeoutStopSec=30s\n";
        let service = parse("a", text).unwrap();
        assert_eq!(service.command, ["/bin/a", "--x=1"]);
        assert_eq!(service.after, ["b"]);
        assert_eq!(service.restart_delay, Duration::from_millis(200));
        assert!(parse("c", "[Service]\n").is_err());
    }

    #[test]
    fn order_follows_after() {
        let unit = |name: &str, after: &str| parse(name, &format!("ExecStart=/x\nAfter={after}")).unwrap();
        let order = ordered(vec![
            unit("a", "b.service"),
            unit("b", ""),
            unit("c", "a.service"),
        ]);
        let names: Vec<&str> = order.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["b", "a", "c"]);
    }

    #[test]
    fn resolves_quotes_and_variables() {
        let text = concat!(
            "Environment=\"MORE=--b --c\"\n",
            r#"ExecStart=/a "--a=x \"y\"\x0a" 5%%$$ $MORE $UNSET"#
        );
        assert_eq!(
            parse("a", text).unwrap().command,
            ["/a", "--a=x \"y\"\n", "5%$", "--b", "--c"]
        );
    }
}
