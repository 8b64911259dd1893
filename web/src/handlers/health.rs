//! Probes: `/livez` (restart the process?) and `/readyz` (send it requests?).

use std::fmt::Write;
use std::time::Duration;

use actix_web::http::StatusCode;
use vaultdb_actors::{CheckResult, LINEARIZABLE_READ};

use crate::problem::{Code, Problem};
use crate::request::query::Params;
use crate::response::reply::{Media, Reply};
use crate::worker::{Call, Worker};

/// Default timeout of all checks together. Shorter than the timeouts of container engines, so that the reason
/// reaches their logs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn livez(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    let checks = vaultdb_actors::liveness(&worker.node, call.deadline_or(&params, CHECK_TIMEOUT)).await;
    reply(&params, &checks)
}

pub(crate) async fn readyz(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    let checks = vaultdb_actors::readiness(&worker.node, call.deadline_or(&params, CHECK_TIMEOUT)).await;
    reply(&params, &checks)
}

fn reply(params: &Params, checks: &[CheckResult]) -> Result<Reply, Problem> {
    let failed: Vec<&CheckResult> = checks.iter().filter(|check| !check.ok).collect();
    if params.verbose {
        let mut reply = Reply::bytes(Media::Text, list_checks(checks));
        if !failed.is_empty() {
            reply.status = StatusCode::SERVICE_UNAVAILABLE;
        }
        return Ok(reply);
    }
    if failed.is_empty() {
        return Ok(Reply::bytes(Media::Text, "ok\n"));
    }
    let code = match failed.iter().any(|check| check.name == LINEARIZABLE_READ) {
        true => Code::NoLeader,
        false => Code::Starting,
    };
    let reasons: Vec<_> = failed.iter().map(|check| format!("{}: {}", check.name, reason(check))).collect();
    Err(Problem::new(code, reasons.join("; ")))
}

fn reason(check: &CheckResult) -> &str {
    check.reason.as_deref().unwrap_or("failed")
}

/// One line per check.
fn list_checks(checks: &[CheckResult]) -> String {
    let mut text = String::new();
    for check in checks {
        let written = match check.ok {
            true => writeln!(text, "[+]{} ok", check.name),
            false => writeln!(text, "[-]{} {}", check.name, reason(check).replace(['\r', '\n'], " ")),
        };
        written.expect("writing to a string cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monitoring tools read the list line by line.
    #[test]
    fn each_check_takes_one_line() {
        let read = CheckResult { name: "read", ok: false, reason: Some("no\nleader".into()) };
        let checks = [CheckResult { name: "store", ok: true, reason: None }, read];
        assert_eq!(list_checks(&checks), "[+]store ok\n[-]read no leader\n");
    }
}
