//! The supervisor itself: starts, restarts and stops services.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, sigprocmask};
use nix::unistd::Pid;

use crate::descriptors::{self, Store};
use crate::events::{Event, Events};
use crate::flags::Start;
use crate::unit_file::{Service, ordered, parse};

/// How long `stop` waits for the supervisor, which itself gives each service its `TimeoutStopSec`.
const STOP_LIMIT: Duration = Duration::from_secs(120);

/// Logs a line. Write errors, such as a full disk, are ignored.
fn log(what: &str) {
    _ = writeln!(std::io::stderr(), "{what}");
}

/// Starts a supervisor in the background, or reloads the running one.
pub fn start(options: &Start) -> anyhow::Result<()> {
    for dir in [&options.run_dir, &options.log_dir] {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    if let Some(pid) = running(&options.run_dir) {
        return kill(pid, Signal::SIGHUP).context("reload the supervisor");
    }
    if options.foreground {
        return Supervisor::new(options.clone())?.run();
    }
    let log = append(&options.log_dir.join("supervisor.log"))?;
    let child = Command::new(std::env::current_exe().context("locate the supervisor binary")?)
        .arg("start")
        .arg("--foreground")
        .arg("--units")
        .arg(&options.units)
        .arg("--run-dir")
        .arg(&options.run_dir)
        .arg("--log-dir")
        .arg(&options.log_dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("share the log file")?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .context("start in the background")?;
    write_pid(&options.run_dir, "supervisor", child.id())
}

/// Stops the supervisor and its services, if it is running.
pub fn stop(run_dir: &Path) -> anyhow::Result<()> {
    let Some(pid) = running(run_dir) else {
        return Ok(());
    };
    kill(pid, Signal::SIGTERM).context("signal the supervisor")?;
    let began = Instant::now();
    while alive(pid) {
        if began.elapsed() > STOP_LIMIT {
            bail!(
                "the supervisor (pid {pid}) is still running after {} s",
                STOP_LIMIT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// The running supervisor's PID. The PID file may be stale.
fn running(run_dir: &Path) -> Option<Pid> {
    let text = std::fs::read_to_string(run_dir.join("supervisor.pid")).ok()?;
    let pid: i32 = text.trim().parse().ok()?;
    let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    // The parent may already have written this process's PID.
    if pid.unsigned_abs() == std::process::id() {
        return None;
    }
    let ours = command.contains("keelson-supervisor") && command.contains(&run_dir.display().to_string());
    (ours && alive(Pid::from_raw(pid))).then(|| Pid::from_raw(pid))
}

fn alive(pid: Pid) -> bool {
    match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(stat) => !stat
            .rsplit_once(')')
            .is_some_and(|(_, rest)| rest.trim_start().starts_with('Z')),
        Err(_) => false,
    }
}

fn append(path: &Path) -> anyhow::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("open {}", path.display()))
}

fn write_pid(run_dir: &Path, name: &str, pid: u32) -> anyhow::Result<()> {
    let path = run_dir.join(format!("{name}.pid"));
    std::fs::write(&path, format!("{pid}\n")).with_context(|| format!("write {}", path.display()))
}

struct Supervisor {
    options: Start,
    events: Events,
    store: Arc<Store>,
    socket: PathBuf,
    running: Vec<Running>,
}

struct Running {
    service: Service,
    child: Option<Child>,
    /// When to start it again.
    due: Option<Instant>,
    /// What the last process left for the next one.
    descriptors: Vec<OwnedFd>,
}

impl Supervisor {
    fn new(options: Start) -> anyhow::Result<Self> {
        let socket = options.run_dir.join("notify.sock");
        let events = Events::new()?;
        let store = Store::open(&socket).with_context(|| format!("bind {}", socket.display()))?;
        write_pid(&options.run_dir, "supervisor", std::process::id())?;
        Ok(Self {
            options,
            events,
            store,
            socket,
            running: Vec::new(),
        })
    }

    fn run(mut self) -> anyhow::Result<()> {
        self.reload()?;
        loop {
            let soonest = self.running.iter().filter_map(|one| one.due).min();
            let limit = soonest.map(|due| due.saturating_duration_since(Instant::now()));
            match self.events.wait(limit)? {
                Event::Stop => return self.stop_all(),
                Event::Reload => self.reload()?,
                Event::ChildEnded | Event::Nothing => {}
            }
            self.reap();
            self.start_due();
        }
    }

    /// Reads the units: new ones start, changed ones restart, vanished ones stop.
    fn reload(&mut self) -> anyhow::Result<()> {
        let services = read_units(&self.options.units)?;
        let (kept, mut outdated): (Vec<_>, Vec<_>) = std::mem::take(&mut self.running)
            .into_iter()
            .partition(|one| services.contains(&one.service));
        self.running = kept;
        // Clients stop before the API server, so that they can release their leases and endpoints.
        for one in outdated.iter_mut().rev() {
            let next = services.iter().find(|next| next.name == one.service.name);
            let signal = next.map_or(Signal::SIGTERM, |next| next.restart_signal);
            end(one, signal, &self.store, &self.options.run_dir);
        }
        for service in services {
            if !self.running.iter().any(|one| one.service == service) {
                let previous = outdated.iter_mut().find(|one| one.service.name == service.name);
                let mut descriptors = previous
                    .map(|one| std::mem::take(&mut one.descriptors))
                    .unwrap_or_default();
                descriptors.truncate(service.descriptors_max);
                self.running.push(Running {
                    descriptors,
                    service,
                    child: None,
                    due: Some(Instant::now()),
                });
            }
        }
        self.start_due();
        Ok(())
    }

    fn start_due(&mut self) {
        let now = Instant::now();
        for one in &mut self.running {
            if one.due.is_none_or(|due| due > now) {
                continue;
            }
            one.due = None;
            let descriptors = std::mem::take(&mut one.descriptors);
            match spawn(&one.service, &self.options, &self.socket, descriptors) {
                Ok(child) => {
                    self.store.admit(child.id(), one.service.descriptors_max);
                    if let Err(error) = write_pid(&self.options.run_dir, &one.service.name, child.id()) {
                        log(&format!("{}: {error:#}", one.service.name));
                    }
                    one.child = Some(child);
                }
                Err(error) => {
                    log(&format!("{}: {error:#}", one.service.name));
                    one.due = one.service.restart.then(|| now + Duration::from_secs(1));
                }
            }
        }
    }

    fn reap(&mut self) {
        for one in &mut self.running {
            let Some(child) = &mut one.child else { continue };
            if let Ok(Some(status)) = child.try_wait() {
                log(&format!(
                    "{}: pid {} ended: {status}",
                    one.service.name,
                    child.id()
                ));
                one.descriptors = self.store.take(child.id());
                one.child = None;
                one.due = one
                    .service
                    .restart
                    .then(|| Instant::now() + one.service.restart_delay);
            }
        }
    }

    fn stop_all(mut self) -> anyhow::Result<()> {
        for one in self.running.iter_mut().rev() {
            end(one, Signal::SIGTERM, &self.store, &self.options.run_dir);
        }
        for name in ["supervisor.pid", "notify.sock"] {
            let path = self.options.run_dir.join(name);
            std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }
}

fn read_units(dir: &Path) -> anyhow::Result<Vec<Service>> {
    let mut services = Vec::new();
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .with_context(|| format!("list {}", dir.display()))?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .collect();
    files.sort();
    for path in files {
        let Some(name) = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".service"))
        else {
            continue;
        };
        let mut text = match std::fs::read_to_string(&path) {
            // kubeadm removed it during this reload.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        text.extend(drop_ins(&dir.join(format!("{name}.service.d"))));
        services.push(parse(name, &text).map_err(anyhow::Error::msg)?);
    }
    Ok(ordered(services))
}

/// The texts of a unit's drop-ins, in the order in which they apply.
fn drop_ins(dir: &Path) -> impl Iterator<Item = String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|end| end == "conf"));
    files.sort();
    let texts = files
        .into_iter()
        .filter_map(|file| std::fs::read_to_string(file).ok());
    texts.map(|text| format!("\n{text}"))
}

fn spawn(
    service: &Service,
    options: &Start,
    socket: &Path,
    descriptors: Vec<OwnedFd>,
) -> anyhow::Result<Child> {
    let log = append(&options.log_dir.join(format!("{}.log", service.name)))?;
    let Some((program, arguments)) = service.command.split_first() else {
        bail!("no command")
    };
    let mut command = descriptors::command(program, descriptors);
    command
        .args(arguments)
        .envs(service.environment.iter().cloned())
        .env("NOTIFY_SOCKET", socket)
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("share the log file")?)
        .stderr(log)
        .process_group(0);
    unblock_signals(&mut command);
    command.spawn().with_context(|| format!("start {program}"))
}

/// The supervisor's blocked signals would be inherited, and a service could not be told to stop.
#[expect(
    unsafe_code,
    reason = "pre_exec runs between fork and exec; it only makes an async-signal-safe call"
)]
fn unblock_signals(command: &mut Command) {
    // SAFETY: sigprocmask is async-signal-safe and touches no memory of the parent.
    unsafe {
        command.pre_exec(|| {
            sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None).map_err(std::io::Error::from)
        });
    }
}

/// Stops a service, then removes its PID file, which kubeadm waits for.
fn end(one: &mut Running, signal: Signal, store: &Store, run_dir: &Path) {
    one.due = None;
    if let Some(child) = one.child.take() {
        let pid = child.id();
        end_process(child, &one.service, signal);
        one.descriptors = store.take(pid);
    }
    let pid_file = run_dir.join(format!("{}.pid", one.service.name));
    match std::fs::remove_file(&pid_file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            log(&format!("cannot remove {}: {error}", pid_file.display()));
        }
        _ => {}
    }
}

/// The signal, then SIGKILL after the service's own limit.
fn end_process(mut child: Child, service: &Service, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
    if let Err(error) = kill(pid, signal) {
        log(&format!("{}: cannot signal pid {pid}: {error}", service.name));
    }
    let began = Instant::now();
    while !matches!(child.try_wait(), Ok(Some(_)) | Err(_)) {
        if began.elapsed() > service.stop_timeout {
            log(&format!(
                "{}: did not stop in time; killing pid {pid}",
                service.name
            ));
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                log(&format!("{}: cannot kill pid {pid}: {error}", service.name));
            }
            break;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
