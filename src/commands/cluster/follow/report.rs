//! The state of following and the result of a promotion, as text.

use clap::builder::styling::AnsiColor;
use vaultdb_actors::follow::{FollowStatus, Promotion};
use vaultdb_kv::follow::Phase;

use crate::commands::output::{count, count_keys, paint, show_seconds};

pub fn describe(status: &FollowStatus) -> String {
    let mut lines = vec![format!("phase:    {}", show_phase(status))];
    let problem = status.problem.iter().map(|problem| format!("problem:  {problem}"));
    if status.phase == Phase::None {
        lines.extend(problem);
        return lines.join("\n");
    }
    let of_source = status.source_revision.map_or("unknown".into(), |revision| revision.to_string());
    lines.push(format!("source:   {}", status.source.join(",")));
    lines.push(format!("revision: {} (source: {of_source})", status.revision));
    lines.extend(copied(status).map(|copied| format!("copied:   {copied}")));
    lines.push(format!("lag:      {}", lag(status)));
    let compared = status.compared.filter(|_| status.phase == Phase::Following);
    lines.extend(compared.map(|all| format!("compared: {}", if all { "all keys" } else { "not yet" })));
    if let Some(credentials) = &status.credentials {
        lines.push(format!("credentials: {}", if credentials.taken { "taken" } else { "not taken yet" }));
    }
    lines.extend(missing(status).chain(problem));
    lines.join("\n")
}

/// One line, or `None` if the cluster does not follow.
pub fn summary(status: &FollowStatus) -> Option<String> {
    let detail = copied(status).unwrap_or_else(|| format!("lag {}", lag(status)));
    (status.phase != Phase::None)
        .then(|| format!("{} ({}), {detail}", status.source.join(","), show_phase(status)))
}

pub fn after_start(status: &FollowStatus) -> String {
    let first = format!("following {} at revision {}", status.source.join(","), status.revision);
    Vec::from_iter([first].into_iter().chain(missing(status))).join("\n")
}

pub fn after_stop(status: &FollowStatus) -> String {
    match status.phase {
        Phase::None => "stopped: the incomplete copy is discarded, and the cluster takes writes".into(),
        _ => format!(
            "stopped at revision {}: the keys stay read-only until follow start or follow promote --force",
            status.revision
        ),
    }
}

fn missing(status: &FollowStatus) -> impl Iterator<Item = String> + '_ {
    status.credentials.iter().flat_map(|it| &it.missing).map(|missing| format!("missing:  {missing}"))
}

fn show_phase(status: &FollowStatus) -> String {
    let color = match status.phase {
        Phase::None => return "none (the cluster takes writes)".into(),
        Phase::Following => AnsiColor::Green,
        Phase::Copying | Phase::Stopped => AnsiColor::Yellow,
        Phase::Halted => AnsiColor::Red,
    };
    paint(color.on_default(), status.phase.name())
}

fn copied(status: &FollowStatus) -> Option<String> {
    let copied = status.copied_keys?;
    Some(status.source_keys.map_or(count_keys(copied), |all| format!("{copied} of {}", count_keys(all))))
}

fn lag(status: &FollowStatus) -> String {
    let time = status.lag.map(|lag| show_seconds(lag.as_secs_f64()));
    match (status.lag_revisions.map(|lag| count(lag, "revision")), time) {
        (Some(revisions), Some(time)) => format!("{revisions}, {time}"),
        (Some(known), None) | (None, Some(known)) => known,
        (None, None) => "unknown".into(),
    }
}

pub fn describe_promotion(promotion: &Promotion) -> String {
    let Promotion { revision, followed_revision: followed, .. } = *promotion;
    let leases = count(promotion.leases, "lease");
    if let Some(keys) = promotion.compared_keys.map(count_keys) {
        return format!("promoted at revision {revision}: compared {keys}, renewed {leases}");
    }
    let missing = match promotion.source_revision.filter(|known| *known > followed) {
        Some(known) => {
            format!("revisions {} to {known} are missing, and later ones may be", followed + 1)
        }
        None => "later revisions may be missing".into(),
    };
    let span = promotion
        .lag
        .map(|lag| show_seconds(lag.as_secs_f64()))
        .map(|lag| format!(". It was last up to date {lag} ago"));
    format!(
        "promoted by force at revision {revision}: renewed {leases}\n\
         the cluster has the source's history up to revision {followed}; {missing}{}",
        span.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::output::for_text;

    #[test]
    fn an_unknown_lag_is_not_shown_as_zero() {
        for (revisions, seconds, shown) in
            [(Some(1), Some(0.21), "1 revision, 0.2s"), (None, Some(7300.0), "2h1m"), (None, None, "unknown")]
        {
            let status = json!({
                "phase": "following", "source": ["http://a:1"], "revision": 4, "lag_revisions": revisions, "lag_seconds": seconds
            });
            let text = describe(&for_text(&status).expect("a status"));
            assert!(text.ends_with(&format!("revision: 4 (source: unknown)\nlag:      {shown}")), "{text}");
        }
    }

    #[test]
    fn a_forced_promotion_says_what_is_missing() {
        for (known, lag, said) in [
            (
                Some(9),
                Some(75.0),
                "revisions 8 to 9 are missing, and later ones may be. It was last up to date 1m15s ago",
            ),
            (Some(7), None, "later revisions may be missing"),
            (None, None, "later revisions may be missing"),
        ] {
            let answer = json!({"revision": 99, "followed_revision": 7, "source_revision": known, "lag_seconds": lag, "leases": 0});
            let text = describe_promotion(&for_text(&answer).expect("a promotion"));
            assert!(text.ends_with(&format!("up to revision 7; {said}")), "{text}");
        }
    }
}
