//! Follows the systemd journal through `journalctl`, which blocks while the queue is full.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::mpsc;

use crate::limits::{JOURNAL_ENTRY_BYTES_MAX, RETRY_MAX};
use crate::record::{Origin, Record};

/// Fields that name a unit. The first three are set on messages about it, such as systemd's.
const UNIT_FIELDS: [&str; 4] = ["UNIT", "OBJECT_SYSTEMD_UNIT", "COREDUMP_UNIT", "_SYSTEMD_UNIT"];

/// Queues the entries after `cursor`, or those of this boot, until the receiver is dropped. A record's position is its cursor.
pub async fn follow(units: Vec<String>, mut cursor: Option<String>, queue: mpsc::Sender<Record>) {
    let reading = async {
        loop {
            match read(&units, &mut cursor, &queue).await {
                Ok(status) => tracing::warn!(%status, "journalctl ended; restarting it"),
                Err(error) => tracing::warn!(%error, "cannot run journalctl; retrying"),
            }
            tokio::time::sleep(RETRY_MAX).await;
        }
    };
    tokio::select! {
        () = reading => {}
        () = queue.closed() => {}
    }
}

async fn read(
    units: &[String],
    cursor: &mut Option<String>,
    queue: &mpsc::Sender<Record>,
) -> io::Result<ExitStatus> {
    let mut command = Command::new("journalctl");
    command.args(["--follow", "--lines=all", "--all", "--quiet", "--output=json"]);
    command.arg(format!("--output-fields=MESSAGE,{}", UNIT_FIELDS.join(",")));
    command.args(units.iter().map(|unit| format!("--unit={unit}")));
    // --after-cursor would skip an entry if the cursor's own has been rotated away.
    match &cursor {
        Some(cursor) => command.arg("--boot=all").arg(format!("--cursor={cursor}")),
        None => command.arg("--boot"),
    };
    command
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let mut output = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut line = Vec::new();
    while (&mut output)
        .take(JOURNAL_ENTRY_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await?
        > 0
    {
        match parse(&line) {
            Some(record) if cursor.as_ref() == Some(&record.position) => {}
            Some(record) => {
                *cursor = Some(record.position.clone());
                queue.send(record).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
            None => tracing::warn!(
                bytes = line.len(),
                "skipping a malformed or oversized journal entry"
            ),
        }
        line.clear();
    }
    child.wait().await
}

fn parse(line: &[u8]) -> Option<Record> {
    let entry: Value = serde_json::from_slice(line).ok()?;
    let unit = UNIT_FIELDS.iter().find_map(|field| entry[field].as_str())?;
    let message = match &entry["MESSAGE"] {
        Value::String(text) => text.clone(),
        // Text with control characters is an array of bytes.
        bytes => String::from_utf8_lossy(&Vec::deserialize(bytes).ok()?).into_owned(),
    };
    Some(Record {
        origin: Arc::new(Origin::Component(unit.trim_end_matches(".service").to_owned())),
        position: entry["__CURSOR"].as_str()?.to_owned(),
        time: Timestamp::from_microsecond(entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?).ok()?,
        is_stderr: false,
        message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_binary_message_about_a_unit() {
        let line = br#"{"__CURSOR":"s=1","__REALTIME_TIMESTAMP":"2000000","_SYSTEMD_UNIT":"init.scope",
            "UNIT":"kubelet.service","MESSAGE":[27,97,255]}"#;
        let record = parse(line).unwrap();
        assert_eq!(*record.origin, Origin::Component("kubelet".into()));
        assert_eq!(
            (record.message.as_str(), record.time.as_second()),
            ("\x1ba\u{fffd}", 2)
        );
    }
}
