//! Runs many seeds, each in its own process, and reduces a failing run to the smallest one that still fails.

use std::collections::BTreeMap;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::events::VIOLATION;
use crate::plan::{Overrides, Plan};
use crate::scenario::Scenario;

/// A run that hangs is a violation, too. Most take seconds.
const RUN_MAX: Duration = Duration::from_secs(600);
/// Time between two checks for finished runs.
const POLL: Duration = Duration::from_millis(1);
/// Printed from the end of a failing run.
const LINES_SHOWN: usize = 40;

#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct Run {
    /// The name of a file in tests/sim/scenarios, or the path of another one
    pub scenario: String,
    #[arg(long)]
    pub seed: u64,
    #[command(flatten)]
    pub overrides: Overrides,
    /// Plants a bug: the name of a failpoint
    #[arg(long)]
    pub bug: Option<String>,
}

impl Run {
    fn arguments(&self) -> Vec<String> {
        let Run { scenario, seed, overrides, bug } = self;
        let mut arguments = vec!["run".to_owned(), scenario.clone(), "--seed".into(), seed.to_string()];
        let faults = overrides.faults.as_ref().map(|faults| match faults.is_empty() {
            true => "none".to_owned(),
            false => faults.iter().map(usize::to_string).collect::<Vec<_>>().join(","),
        });
        let options = [
            ("--nodes", overrides.nodes.map(|nodes| nodes.to_string())),
            ("--clients", overrides.clients.map(|clients| clients.to_string())),
            ("--faults", faults),
            ("--bug", bug.clone()),
        ];
        for (name, value) in options {
            arguments.extend(value.into_iter().flat_map(|value| [name.to_owned(), value]));
        }
        arguments
    }

    /// The command that repeats this run.
    pub fn command(&self) -> String {
        format!("sim {} -v", self.arguments().join(" "))
    }

    fn start(&self, verbose: bool) -> std::io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.arguments()).args(verbose.then_some("-v"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }

    fn output(&self, verbose: bool) -> std::io::Result<Output> {
        self.start(verbose)?.wait_with_output()
    }
}

/// The violation in the output of a finished run.
fn violation(output: &Output) -> Option<String> {
    if output.status.success() {
        return None;
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let printed = text
        .lines()
        .rev()
        .find_map(|line| line.split_once("VIOLATION: ").map(|(_, reason)| reason.to_owned()));
    let status = output.status.code();
    let other = || format!("exit status {status:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Some(printed.filter(|_| status == Some(VIOLATION)).unwrap_or_else(other))
}

#[derive(Debug, Default)]
pub struct Findings {
    pub runs: u64,
    pub simulated: Duration,
    pub violations: Vec<(Run, String)>,
}

struct Job {
    run: Run,
    child: Child,
    start: Instant,
}

/// Executes the runs, `jobs` at a time, until `end` or until there are `violations_max` violations.
///
/// # Errors
/// If a process cannot be started or read.
pub fn search(
    mut runs: impl Iterator<Item = Run>,
    jobs: usize,
    end: Option<Instant>,
    violations_max: usize,
) -> std::io::Result<Findings> {
    let mut findings = Findings::default();
    let mut running: Vec<Job> = Vec::new();
    let mut last_lines = BTreeMap::new();
    loop {
        let goes_on =
            end.is_none_or(|end| Instant::now() < end) && findings.violations.len() < violations_max;
        while goes_on && running.len() < jobs {
            let Some(run) = runs.next() else { break };
            running.push(Job { child: run.start(false)?, run, start: Instant::now() });
        }
        if running.is_empty() {
            return Ok(findings);
        }
        let mut ended = None;
        for (index, job) in running.iter_mut().enumerate() {
            if job.start.elapsed() > RUN_MAX {
                job.child.kill()?;
            }
            if job.child.try_wait()?.is_some() {
                ended = Some(index);
            }
        }
        let Some(index) = ended else {
            std::thread::sleep(POLL);
            continue;
        };
        let Job { run, child, .. } = running.swap_remove(index);
        let output = child.wait_with_output()?;
        findings.runs += 1;
        let text = String::from_utf8_lossy(&output.stdout);
        let last = text.lines().last().unwrap_or_default().to_owned();
        findings.simulated += simulated(&last);
        // The last line has the event hash.
        let is_other = last_lines.insert(run.command(), last.clone()).is_some_and(|other| other != last);
        let differs = is_other.then(|| "a previous run of this seed had other events".to_owned());
        if let Some(reason) = violation(&output).or(differs) {
            println!("{reason}\n  {}", run.command());
            findings.violations.push((run, reason));
        }
    }
}

/// The simulated time, from the last line of a run.
fn simulated(last: &str) -> Duration {
    let seconds = last.split(' ').find_map(|word| word.parse::<f64>().ok());
    Duration::from_secs_f64(seconds.unwrap_or(0.0).max(0.0))
}

/// Removes faults, clients and nodes as long as the run still has the same kind of violation.
///
/// # Errors
/// If the run has no violation.
pub fn shrink(mut run: Run) -> Result<(), String> {
    let scenario = Scenario::find(&run.scenario)?;
    let violation_of =
        |run: &Run| run.output(false).map(|output| violation(&output)).map_err(|e| e.to_string());
    let first = violation_of(&run)?.ok_or("this run has no violation")?;
    println!("{first}");
    let plan = Plan::new(&scenario, run.seed, &run.overrides);
    let mut still_fails = |nodes: usize, clients: u64, faults: &[usize]| -> Result<bool, String> {
        let overrides =
            Overrides { nodes: Some(nodes), clients: Some(clients), faults: Some(faults.to_vec()) };
        let smaller = Run { overrides, ..run.clone() };
        let fails = violation_of(&smaller)?.is_some_and(|reason| kind(&reason) == kind(&first));
        if fails {
            run = smaller;
        }
        Ok(fails)
    };
    // Removes half of the faults at once, then a quarter, down to single ones.
    let mut faults: Vec<usize> = plan.faults.iter().map(|fault| fault.number).collect();
    let mut size = faults.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < faults.len() {
            let mut fewer = faults.clone();
            fewer.drain(at..(at + size).min(faults.len()));
            match still_fails(plan.nodes, plan.clients, &fewer)? {
                true => faults = fewer,
                false => at += size,
            }
        }
        size /= 2;
    }
    let mut clients = plan.clients;
    while clients > 1 && still_fails(plan.nodes, clients - 1, &faults)? {
        clients -= 1;
    }
    if plan.nodes > 3 {
        still_fails(3, clients, &faults)?;
    }
    let output = run.output(true).map_err(|e| e.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<&str> = text.lines().collect();
    println!("{}\n  {}", lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"), run.command());
    Ok(())
}

/// A violation without its numbers, which differ between runs.
fn kind(reason: &str) -> String {
    reason.chars().filter(|letter| !letter.is_ascii_digit()).take(LINES_SHOWN).collect()
}

/// The number of violations of each kind.
pub fn count_kinds(violations: &[(Run, String)]) -> BTreeMap<String, usize> {
    let mut kinds = BTreeMap::new();
    for (_, reason) in violations {
        *kinds.entry(kind(reason)).or_default() += 1;
    }
    kinds
}
