//! The log of a unit's pod: the journal's entries of one run of the unit.

use super::{CHUNKS_QUEUED, Error, INTERVAL, Options, render, streamed};
use crate::resources::units::StandIns;
use crate::rules::pod;
use crate::rules::units::stand_in::StandIn;
use crate::rules::units::state;
use crate::server::{Answer, text};
use crate::settings::limits;
use crate::system::program;
use bytes::Bytes;
use futures::StreamExt;
use http::StatusCode;
use hyper::body::Frame;
use serde_json::Value;
use std::io;
use std::process::Stdio;
use tokio::process::Child;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::codec::{FramedRead, LinesCodec};

static READERS: Semaphore = Semaphore::const_new(limits::UNIT_LOGS_MAX);

type Sender = mpsc::Sender<io::Result<Frame<Bytes>>>;

pub(super) fn serve(of: &StandIn, container: &str, mut options: Options, table: StandIns) -> Answer {
    let name = pod::name(&of.pod);
    if pod::find(&of.pod, container).is_none() {
        let why = format!("container \"{container}\" not found in pod \"{name}\"\n");
        return text(StatusCode::NOT_FOUND, why);
    }
    let subject = format!("container \"{container}\" in pod \"{name}\"");
    let run = match options.previous {
        true => of.unit.last_run().ok_or(Error::NoPrevious(subject)),
        false => of
            .unit
            .run
            .as_ref()
            .ok_or(Error::Waiting(subject, "ContainerCreating".into())),
    };
    let id = match run {
        Ok(run) => run.id.clone(),
        Err(why) => return text(StatusCode::BAD_REQUEST, why.to_string()),
    };
    let Ok(permit) = READERS.try_acquire() else {
        return text(
            StatusCode::TOO_MANY_REQUESTS,
            "too many readers of the components' logs\n",
        );
    };
    options.follow &= !options.previous && of.unit.is_running();
    let mut command = program::command("journalctl", &[]);
    let child = match command
        .args(arguments(&id, &options))
        .stdout(Stdio::piped())
        .spawn()
    {
        Ok(child) => child,
        Err(error) => {
            return text(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("cannot run journalctl: {error}"),
            );
        }
    };
    let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED);
    tokio::spawn(async move {
        let _permit = permit;
        if let Err(error) = copy(child, &id, &options, table, &sender).await {
            tracing::warn!(%error, "cannot read a unit's log");
            _ = sender.send(Err(error)).await;
        }
    });
    streamed(receiver)
}

fn arguments(id: &str, options: &Options) -> Vec<String> {
    let fixed = ["--quiet", "--all", "--output=json", "--output-fields=MESSAGE"];
    let mut all = Vec::from(fixed.map(str::to_owned));
    // journalctl's versions disagree on what the two mean together. `render` applies `since` in any case.
    match (options.tail, options.since) {
        (Some(lines), _) => all.push(format!("--lines={}", lines.min(i32::MAX as usize))),
        (None, Some(since)) if since.as_second() > 0 => {
            all.extend([
                "--lines=all".to_owned(),
                format!("--since=@{}", since.as_second()),
            ]);
        }
        _ => all.push("--lines=all".to_owned()),
    }
    all.extend(options.follow.then(|| "--follow".to_owned()));
    all.push(format!("_SYSTEMD_INVOCATION_ID={id}"));
    all
}

async fn copy(
    mut child: Child,
    id: &str,
    options: &Options,
    mut table: StandIns,
    sender: &Sender,
) -> io::Result<()> {
    let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut entries = FramedRead::new(
        output,
        LinesCodec::new_with_max_length(limits::JOURNAL_ENTRY_BYTES_MAX),
    );
    let mut left = options.limit.unwrap_or(usize::MAX);
    while left > 0 {
        let entry = tokio::select! {
            biased;
            entry = entries.next() => entry,
            () = sender.closed() => return Ok(()),
            () = ended(&mut table, id), if options.follow => return Ok(()),
        };
        let Some(entry) = entry else {
            let status = child.wait().await?;
            return match status.success() {
                true => Ok(()),
                false => Err(io::Error::other(format!("journalctl ended with {status}"))),
            };
        };
        let mut line = line(&entry.map_err(io::Error::other)?, options);
        line.truncate(left);
        left -= line.len();
        if !line.is_empty() && sender.send(Ok(Frame::data(Bytes::from(line)))).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Returns a moment after a run has ended, so that its last entries arrive.
async fn ended(table: &mut StandIns, id: &str) {
    let runs = |one: &StandIn| one.unit.is_running() && one.unit.run.as_ref().is_some_and(|run| run.id == id);
    drop(table.wait_for(|all| !all.iter().any(|one| runs(one))).await);
    tokio::time::sleep(INTERVAL).await;
}

/// What a client sees of one entry. The journal does not tell the streams apart, and the components write to stderr.
fn line(entry: &str, options: &Options) -> Vec<u8> {
    let entry: Value = serde_json::from_str(entry).unwrap_or_default();
    let mut out = Vec::new();
    if let Some(time) = state::entry_time(&entry) {
        let mut record = format!("{time} stderr F ").into_bytes();
        match &entry["MESSAGE"] {
            Value::String(message) => record.extend_from_slice(message.as_bytes()),
            // A message with control characters is a list of bytes.
            other => record.extend(serde_json::from_value::<Vec<u8>>(other.clone()).unwrap_or_default()),
        }
        record.push(b'\n');
        render(&record, options, &mut false, &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    #[test]
    fn journal_entries_become_lines() {
        let options = Options {
            timestamps: true,
            since: Timestamp::from_second(2).ok(),
            ..Options::default()
        };
        let shown = |entry: &str| String::from_utf8(line(entry, &options)).unwrap();
        assert_eq!(
            shown(r#"{"__REALTIME_TIMESTAMP": "1000000", "MESSAGE": "early"}"#),
            ""
        );
        assert_eq!(
            shown(r#"{"__REALTIME_TIMESTAMP": "2500000", "MESSAGE": [27, 120]}"#),
            "1970-01-01T00:00:02.500000000Z \u{1b}x\n"
        );
        assert_eq!(shown("-- No entries --"), "");
    }

    #[tokio::test]
    async fn output_ends_at_the_limit() {
        let entry = r#"{"__REALTIME_TIMESTAMP": "1", "MESSAGE": "abc"}"#;
        let child = program::command("yes", &[entry])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let options = Options {
            limit: Some(6),
            ..Options::default()
        };
        let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED);
        let table = tokio::sync::watch::channel(Vec::new()).1;
        copy(child, "id", &options, table, &sender).await.unwrap();
        drop(sender);
        let body = http_body_util::BodyExt::collect(streamed(receiver).into_body());
        assert_eq!(body.await.unwrap().to_bytes(), "abc\nab");
    }
}
