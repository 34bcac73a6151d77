//! Runs the same generated pods under upstream's kubelet and Keelson's, and compares what can be seen of them.

mod api;
mod compare;
mod days;
mod directed;
mod driver;
mod generate;
mod handover;
mod host;
mod journal;
mod life;
mod mocks;
mod observe;
mod process;
mod settle;

use std::path::{Path, PathBuf};
use std::process::{Child, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};

use crate::life::{Life, Runtime};

/// Compares Keelson's kubelet with upstream's
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Records both kubelets and compares them
    Run(Run),
    /// Records one kubelet; must run under tests/harness/isolated.sh
    #[command(hide = true)]
    Record {
        #[command(flatten)]
        lives: Lives,
        #[arg(long)]
        kubelet: PathBuf,
        #[arg(long)]
        upstream: bool,
        #[arg(long)]
        out: PathBuf,
    },
    /// Prints the generated lives
    Show(Lives),
    /// Ends pods in every way and restarts Keelson's kubelet: no two pods may have one volume, device, CPU or host port
    Handover(Handover),
    /// Runs both kubelets through generated shortages: Keelson's may remove no more pods, and none more important
    BadDays(days::Days),
    /// Records one kubelet's bad day; must run under tests/harness/isolated.sh
    #[command(hide = true)]
    RecordDay(days::RecordDay),
}

#[derive(Args)]
struct Handover {
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 3)]
    rounds: u16,
    /// Keeps the logs here
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Directory of Keelson's kubelet (default: that of this program)
    #[arg(long, env = "KEELSON_BIN")]
    bin: Option<PathBuf>,
    /// This process runs under tests/harness/isolated.sh
    #[arg(long, hide = true)]
    inside: bool,
}

#[derive(Args, Clone)]
struct Lives {
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of the first life
    #[arg(long, default_value_t = 0)]
    first: u16,
    #[arg(long, default_value_t = 24)]
    lives: u16,
    /// Takes the lives of directed.yaml instead of generated ones. Each must show its bug of upstream
    #[arg(long)]
    directed: bool,
    /// Leaves out the lives that do not have one of these numbers
    #[arg(long, value_delimiter = ',')]
    only: Vec<u16>,
    /// Scripted actions in each life
    #[arg(long, default_value_t = 2)]
    steps: usize,
    /// Pods that follow each life's pod under Keelson's kubelet, each replacing the one before by force
    #[arg(long, default_value_t = 0)]
    successors: u8,
    #[arg(long, value_enum, default_value_t = Runtime::Scripted)]
    runtime: Runtime,
}

#[derive(Args)]
struct Run {
    #[command(flatten)]
    lives: Lives,
    /// Lives that share one node
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..=200))]
    batch: u16,
    /// How often a life that differs may run under upstream, whose result can depend on timing. Keelson runs once
    #[arg(long, default_value_t = 2)]
    upstream_runs: u8,
    /// Keeps recordings and logs here, and reuses the recordings that it finds
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Records upstream's kubelet and compares nothing
    #[arg(long, requires = "keep")]
    upstream_only: bool,
    /// Directory of Keelson's kubelet (default: that of this program)
    #[arg(long, env = "KEELSON_BIN")]
    bin: Option<PathBuf>,
    /// Examples to print for each kind of difference
    #[arg(long, default_value_t = 1)]
    examples: usize,
}

fn main() -> Result<ExitCode> {
    keelson_base::tls::install_provider();
    match Cli::parse().command {
        Task::Run(options) => return run(&options),
        Task::Record {
            lives,
            kubelet,
            upstream,
            out,
        } => {
            let successors = (lives.seed, lives.successors);
            let record = driver::record(
                lives.generate()?,
                lives.runtime,
                &kubelet,
                upstream,
                &out,
                successors,
            );
            tokio::runtime::Runtime::new()?.block_on(record)?;
        }
        Task::Handover(options) => run_handover(&options)?,
        Task::BadDays(days) => {
            let passed = tokio::runtime::Runtime::new()?.block_on(days.run())?;
            return Ok(ExitCode::from(u8::from(!passed)));
        }
        Task::RecordDay(day) => tokio::runtime::Runtime::new()?.block_on(day.run())?,
        Task::Show(lives) => println!("{}", serde_json::to_string_pretty(&lives.generate()?)?),
    }
    Ok(ExitCode::SUCCESS)
}

impl Lives {
    fn end(&self) -> u16 {
        self.first.saturating_add(self.lives)
    }

    fn generate(&self) -> Result<Vec<Life>> {
        let generator = generate::Generator::new(self.runtime, self.steps)?;
        let is_selected = |number: &u16| self.only.is_empty() || self.only.contains(number);
        if self.directed {
            let lives = (0..)
                .zip(directed::all()?.into_values())
                .filter(|(number, _)| is_selected(number));
            return lives
                .map(|(number, life)| generator.directed(&life, number))
                .collect();
        }
        (self.first..self.end())
            .filter(is_selected)
            .map(|number| generator.life(self.seed, number))
            .collect()
    }

    /// Where a recording is kept. It is reused only for exactly the same lives.
    fn path(&self, directory: &Path, side: &str) -> Result<PathBuf> {
        let lives = self.generate()?;
        let digest = journal::digest(&serde_json::to_string(&lives)?);
        let first = lives.first().map_or(0, |life| life.number);
        Ok(directory.join(format!("{}-{first}-{}.{side}.json", self.seed, &digest[..8])))
    }
}

fn run(options: &Run) -> Result<ExitCode> {
    let scratch = tempfile::tempdir()?;
    let directory = std::path::absolute(options.keep.as_deref().unwrap_or(scratch.path()))?;
    std::fs::create_dir_all(&directory)?;
    let ours = our_kubelet(options.bin.as_deref())?;
    let theirs = keelson_testkit::upstream::program("kubelet");
    let mut report = compare::Report::new()?;
    let mut saw_inside = false;
    for lives in options.lives.generate()?.chunks(options.batch.into()) {
        let batch = Lives {
            only: lives.iter().map(|life| life.number).collect(),
            ..options.lives.clone()
        };
        let [upstream, keelson] = [
            batch.path(&directory, "upstream")?,
            batch.path(&directory, "keelson")?,
        ];
        let mut recorders = vec![start_recorder(&batch, &theirs, true, &upstream)?];
        if !options.upstream_only {
            recorders.push(start_recorder(&batch, &ours, false, &keelson)?);
        }
        finish(recorders)?;
        if options.upstream_only {
            continue;
        }
        let (mut upstream, keelson) = (vec![read(&upstream)?], read(&keelson)?);
        let mut snapshots = upstream[0].rounds.iter().flat_map(|(_, lives)| lives.values());
        saw_inside |= snapshots.any(|snapshot| snapshot.keys().any(|path| path.starts_with("inside/")));
        for run in 2..=options.upstream_runs {
            let differs = |life: &&Life| !upstream.iter().any(|one| report.matches(life, one, &keelson));
            let only = Vec::from_iter(lives.iter().filter(differs).map(|life| life.number));
            if only.is_empty() {
                break;
            }
            let again = Lives {
                only,
                ..batch.clone()
            };
            let path = again.path(&directory, &format!("upstream-{run}"))?;
            finish(vec![start_recorder(&again, &theirs, true, &path)?])?;
            upstream.push(read(&path)?);
        }
        report.add(lives, &upstream, &keelson)?;
    }
    print!("{}", report.render(options.examples));
    if options.lives.directed && options.lives.only.is_empty() && !options.upstream_only {
        report.check_shown(&Vec::from_iter(directed::all()?.into_keys()))?;
    }
    let needs_inside = options.lives.runtime == Runtime::Containerd && !options.upstream_only;
    ensure!(
        saw_inside || !needs_inside,
        "no container was inspected from inside"
    );
    Ok(ExitCode::from(u8::from(!report.passed())))
}

fn our_kubelet(bin: Option<&Path>) -> Result<PathBuf> {
    Ok(match bin {
        Some(bin) => bin.canonicalize()?.join("kubelet"),
        None => std::env::current_exe()?.with_file_name("kubelet"),
    })
}

fn run_handover(options: &Handover) -> Result<()> {
    let kubelet = our_kubelet(options.bin.as_deref())?;
    let scratch = tempfile::tempdir()?;
    let directory = std::path::absolute(options.keep.as_deref().unwrap_or(scratch.path()))?;
    std::fs::create_dir_all(&directory)?;
    if options.inside {
        let logs = directory.join("handover");
        let rounds = handover::run(&kubelet, options.seed, options.rounds, &logs);
        return tokio::runtime::Runtime::new()?.block_on(rounds);
    }
    let mut command = host::isolated()?;
    command.args(["handover", "--inside"]).args([
        format!("--seed={}", options.seed),
        format!("--rounds={}", options.rounds),
        format!("--keep={}", directory.display()),
        format!("--bin={}", kubelet.with_file_name("").display()),
    ]);
    let status = command.status().context("start tests/harness/isolated.sh")?;
    ensure!(status.success(), "the handover test failed");
    Ok(())
}

fn start_recorder(lives: &Lives, kubelet: &Path, upstream: bool, out: &Path) -> Result<Option<Child>> {
    if out.exists() {
        return Ok(None);
    }
    let mut command = host::isolated()?;
    command.arg("record").args([
        format!("--seed={}", lives.seed),
        format!("--first={}", lives.first),
        format!("--lives={}", lives.lives),
        format!("--steps={}", lives.steps),
        format!("--successors={}", lives.successors),
        format!("--runtime={:?}", lives.runtime).to_lowercase(),
        format!("--kubelet={}", kubelet.display()),
        format!("--out={}", out.display()),
    ]);
    command.args(lives.only.iter().map(|number| format!("--only={number}")));
    command.args(lives.directed.then_some("--directed"));
    command.args(upstream.then_some("--upstream"));
    Ok(Some(command.spawn().context("start tests/harness/isolated.sh")?))
}

fn finish(mut recorders: Vec<Option<Child>>) -> Result<()> {
    let ends: Vec<_> = recorders.iter_mut().flatten().map(Child::wait).collect();
    for end in ends {
        ensure!(end?.success(), "a recording failed");
    }
    Ok(())
}

fn read(path: &Path) -> Result<observe::Recording> {
    serde_json::from_slice(&std::fs::read(path)?).with_context(|| format!("read {}", path.display()))
}
