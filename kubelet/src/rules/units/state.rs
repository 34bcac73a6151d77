//! A unit's state, from the output of `systemctl show` and from systemd's entries in the journal.

use jiff::Timestamp;
use serde_json::Value;

/// The argument of `systemctl show` for [`parse`].
pub(crate) const PROPERTIES: &str = "--property=Id,LoadState,UnitFileState,ActiveState,SubState,Result,ControlGroup,\
    InvocationID,NRestarts,ExecStart,ExecMainStartTimestamp,ExecMainExitTimestamp,ExecMainCode,ExecMainStatus";
/// The argument of `journalctl` for [`previous_run`].
pub(crate) const FIELDS: &str =
    "--output-fields=MESSAGE_ID,INVOCATION_ID,COMMAND,EXIT_CODE,EXIT_STATUS,UNIT_RESULT";

/// The journal's `MESSAGE_ID` for a unit that ended without a failure.
const UNIT_SUCCESS: &str = "7ad2d189f7e94e70a38c781354912448";
/// What runtimes report for a container whose end they did not see.
const UNKNOWN_EXIT_CODE: i32 = 255;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    Ready,
    /// The process is starting or stopping.
    Unready,
    /// The process has ended, and systemd will start another.
    Restarting,
    #[default]
    Stopped,
}

/// One start of a unit. `finished` and `exit_code` have a meaning only after its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Run {
    /// systemd's invocation ID.
    pub id: String,
    pub started: Option<Timestamp>,
    pub finished: Option<Timestamp>,
    pub exit_code: i32,
    /// systemd's word for the outcome, such as `success` or `watchdog`. Empty if it is not known.
    pub result: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unit {
    /// Without `.service`.
    pub name: String,
    pub arguments: Vec<String>,
    pub cgroup: String,
    pub phase: Phase,
    /// Automatic restarts since the last start by hand or by a boot.
    pub restarts: i32,
    /// Unset until the first start after a boot.
    pub run: Option<Run>,
    pub previous: Option<Run>,
}

impl Unit {
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::Unready)
    }

    /// The run that `lastState` and `logs --previous` refer to. As for containers, it is the newest during a back-off.
    pub(crate) fn last_run(&self) -> Option<&Run> {
        match self.phase {
            Phase::Restarting => self.run.as_ref(),
            _ => self.previous.as_ref(),
        }
    }

    /// The last value of `--NAME=VALUE`.
    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        let prefix = format!("--{name}=");
        let mut words = self.arguments.iter().rev();
        words.find_map(|word| word.strip_prefix(&prefix))
    }
}

/// The units that are enabled or running. The times must be in UTC.
pub(crate) fn parse(shown: &str) -> Vec<Unit> {
    shown.split("\n\n").filter_map(unit).collect()
}

fn property<'a>(block: &'a str, key: &str) -> &'a str {
    let mut pairs = block.lines().filter_map(|line| line.split_once('='));
    pairs
        .find(|(name, _)| *name == key)
        .map_or("", |(_, value)| value)
}

fn unit(block: &str) -> Option<Unit> {
    let value = |key: &str| property(block, key);
    let phase = match value("ActiveState") {
        "active" | "reloading" | "refreshing" => Phase::Ready,
        _ if value("SubState").contains("auto-restart") => Phase::Restarting,
        "activating" | "deactivating" => Phase::Unready,
        _ => Phase::Stopped,
    };
    let is_enabled = value("LoadState") == "loaded" && value("UnitFileState").starts_with("enabled");
    if phase == Phase::Stopped && !is_enabled {
        return None;
    }
    let status = value("ExecMainStatus").parse().unwrap_or(UNKNOWN_EXIT_CODE);
    let run = Run {
        id: value("InvocationID").to_owned(),
        started: shown_time(value("ExecMainStartTimestamp")),
        finished: shown_time(value("ExecMainExitTimestamp")),
        exit_code: match (value("Result"), value("ExecMainCode")) {
            ("success", _) => 0,
            (_, "1") => status,
            (_, "2" | "3") => 128 + status,
            _ => UNKNOWN_EXIT_CODE,
        },
        result: value("Result").to_owned(),
    };
    Some(Unit {
        name: value("Id").strip_suffix(".service")?.to_owned(),
        arguments: arguments(value("ExecStart")),
        cgroup: value("ControlGroup").to_owned(),
        phase,
        restarts: value("NRestarts").parse().unwrap_or(0),
        run: (!run.id.is_empty()).then_some(run),
        previous: None,
    })
}

/// Reads `Fri 2027-01-01 22:40:31 UTC`.
fn shown_time(text: &str) -> Option<Timestamp> {
    let mut words = text.split(' ').skip(1);
    format!("{}T{}Z", words.next()?, words.next()?).parse().ok()
}

/// systemd prints the words without quotes, so a word after `--NAME=VALUE` that is no flag continues the value.
fn arguments(exec_start: &str) -> Vec<String> {
    let line = exec_start
        .split_once("argv[]=")
        .and_then(|(_, rest)| rest.rsplit_once(" ; ignore_errors="))
        .map_or("", |(line, _)| line);
    let mut words: Vec<String> = Vec::new();
    for word in line.split(' ').skip(1) {
        match words.last_mut() {
            Some(last) if last.contains('=') && !word.starts_with('-') => {
                last.push(' ');
                last.push_str(word);
            }
            _ => words.push(word.to_owned()),
        }
    }
    words
}

/// The time of a journal entry.
pub(crate) fn entry_time(entry: &Value) -> Option<Timestamp> {
    Timestamp::from_microsecond(entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?).ok()
}

/// The run before `current`, from systemd's JSON entries about a unit, oldest first.
///
/// systemd forgets an exit status when it starts the unit again, so only the journal has it.
pub(crate) fn previous_run(journal: &str, current: Option<&str>) -> Option<Run> {
    let entries: Vec<Value> = journal
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|entry| entry["INVOCATION_ID"].is_string())
        .take_while(|entry| entry["INVOCATION_ID"].as_str() != current)
        .collect();
    let id = entries.last()?["INVOCATION_ID"].as_str()?;
    let mut run = Run {
        id: id.to_owned(),
        exit_code: UNKNOWN_EXIT_CODE,
        ..Run::default()
    };
    for entry in entries.iter().filter(|entry| entry["INVOCATION_ID"] == id) {
        let time = entry_time(entry);
        run.started = run.started.or(time);
        let status = entry["EXIT_STATUS"].as_str();
        let status = status.and_then(|text| text.parse::<u8>().ok());
        if let Some(status) = status.filter(|_| entry["COMMAND"] == "ExecStart") {
            let offset = if entry["EXIT_CODE"] == "exited" { 0 } else { 128 };
            run.exit_code = offset + i32::from(status);
        } else if let Some(result) = entry["UNIT_RESULT"].as_str() {
            (run.finished, run.result) = (time, result.to_owned());
        } else if entry["MESSAGE_ID"] == UNIT_SUCCESS {
            (run.finished, run.result, run.exit_code) = (time, "success".to_owned(), 0);
        }
    }
    Some(run)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const KILLED: &str = "Result=signal\nNRestarts=3\nExecMainStartTimestamp=Fri 2027-01-01 22:40:31 UTC\n\
        ExecMainExitTimestamp=Fri 2027-01-01 22:40:32 UTC\nExecMainCode=2\nExecMainStatus=9\n\
        ExecStart={ path=/bin/u ; argv[]=/bin/u --a=b --c=d e ; f ; ignore_errors=no ; pid=118 }\n\
        Id=u.service\nLoadState=loaded\nActiveState=activating\nSubState=auto-restart\n\
        UnitFileState=enabled\nInvocationID=d0cd";

    #[test]
    fn reads_a_unit_that_waits_for_its_restart() {
        let unit = parse(KILLED).remove(0);
        assert_eq!(
            (&*unit.name, unit.phase, unit.restarts),
            ("u", Phase::Restarting, 3)
        );
        assert_eq!(unit.arguments, ["--a=b", "--c=d e ; f"]);
        let run = unit.last_run().unwrap();
        assert_eq!((&*run.id, run.exit_code), ("d0cd", 137));
        assert_eq!(run.started.unwrap().to_string(), "2027-01-01T22:40:31Z");
    }

    #[test]
    fn lists_only_enabled_or_running_units() {
        let block = |(load, file, active): (&str, &str, &str)| {
            format!("Id=u.service\nLoadState={load}\nUnitFileState={file}\nActiveState={active}")
        };
        let blocks = [
            ("not-found", "", "inactive"),
            ("masked", "masked", "inactive"),
            ("loaded", "disabled", "failed"),
            ("loaded", "disabled", "active"),
            ("loaded", "enabled", "activating"),
            ("loaded", "enabled", "inactive"),
        ];
        let units = parse(&blocks.map(block).join("\n\n"));
        let phases = Vec::from_iter(units.iter().map(|unit| unit.phase));
        assert_eq!(phases, [Phase::Ready, Phase::Unready, Phase::Stopped]);
    }

    #[test]
    fn finds_how_the_previous_run_ended() {
        let entries = [
            json!({"INVOCATION_ID": "lost"}),
            json!({"INVOCATION_ID": "killed", "COMMAND": "ExecStart", "EXIT_CODE": "killed", "EXIT_STATUS": "9"}),
            json!({"INVOCATION_ID": "killed", "COMMAND": "ExecStopPost", "EXIT_CODE": "exited", "EXIT_STATUS": "1"}),
            json!({"INVOCATION_ID": "killed", "UNIT_RESULT": "watchdog", "__REALTIME_TIMESTAMP": "5000000"}),
            json!({"INVOCATION_ID": "stopped", "MESSAGE_ID": UNIT_SUCCESS}),
            json!({"INVOCATION_ID": "current"}),
        ];
        let journal = entries.map(|entry| entry.to_string()).join("\n");
        let before = |id| previous_run(&journal, Some(id));
        assert_eq!(before("lost"), None);
        assert_eq!(before("killed").unwrap().exit_code, UNKNOWN_EXIT_CODE);
        assert_eq!(before("current").unwrap().exit_code, 0);
        let run = before("stopped").unwrap();
        assert_eq!(
            (&*run.id, run.exit_code, &*run.result),
            ("killed", 137, "watchdog")
        );
        assert_eq!(run.finished.unwrap().as_second(), 5);
    }
}
