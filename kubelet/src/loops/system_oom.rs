//! Records a `SystemOOM` event when the kernel kills a process because the whole node is out of memory.

use super::this_node;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Informer, Recorder};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use tokio::net::unix::pipe::Receiver;

/// Each read returns one record, and fails if that does not fit.
const RECORD_BYTES_MAX: usize = 8192;

/// Follows the kernel's log. A kubelet in a container may have no access to it.
pub(crate) async fn run(recorder: Recorder, node: Informer<Node>, node_name: String) {
    let report = |message: String| {
        recorder.event_on(
            this_node(&node, &node_name),
            EventType::Warning,
            "SystemOOM",
            message,
        );
    };
    if let Err(error) = follow(report).await {
        tracing::info!(%error, "cannot read /dev/kmsg, so there will be no SystemOOM events");
    }
}

async fn follow(report: impl Fn(String)) -> io::Result<()> {
    let mut log = std::fs::File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/kmsg")?;
    log.seek(SeekFrom::End(0))?;
    // The device can be polled and read as a pipe can.
    let log = Receiver::from_file_unchecked(log)?;
    let mut record = vec![0; RECORD_BYTES_MAX];
    loop {
        // Unlike `AsyncRead`, `try_read` does not take a short read as a sign that nothing is left.
        log.readable().await?;
        match log.try_read(&mut record) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(length) => {
                if let Some(message) = message(&String::from_utf8_lossy(&record[..length])) {
                    report(message);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // The kernel has overwritten records that were not read yet.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Err(error) => return Err(error),
        }
    }
}

/// The event's message, unless the record is about something else or about the limit of a cgroup.
fn message(record: &str) -> Option<String> {
    let summary = record
        .lines()
        .next()?
        .split_once(';')?
        .1
        .strip_prefix("oom-kill:")?;
    if summary.starts_with("constraint=CONSTRAINT_MEMCG") {
        return None;
    }
    // A process chooses its name, so the fields after it are found from the end.
    let (name, rest) = summary.split_once(",task=")?.1.rsplit_once(",pid=")?;
    let pid = rest.split(',').next()?;
    Some(format!(
        "System OOM encountered, victim process: {name}, pid: {pid}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_kills_for_the_whole_node() {
        let record = |constraint, scope| {
            format!(
                "6,81,9000,-;oom-kill:constraint=CONSTRAINT_{constraint},nodemask=(null),cpuset=/,mems_allowed=0,\
                 {scope},task_memcg=/a,task=x,pid=1,pid=42,uid=0\n"
            )
        };
        assert_eq!(
            message(&record("NONE", "global_oom")).unwrap(),
            "System OOM encountered, victim process: x,pid=1, pid: 42"
        );
        assert_eq!(message(&record("MEMCG", "oom_memcg=/a")), None);
        assert_eq!(message("6,82,9001,-;eth0: link is up\n"), None);
    }
}
