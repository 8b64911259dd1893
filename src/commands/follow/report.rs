//! The state of following and the result of a promotion, as text.

use clap::builder::styling::AnsiColor;
use serde::Deserialize;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::Revision;

use crate::commands::output::{count, count_keys, paint, show_seconds};

/// `GET /v1/follow`, and `follow` in `GET /status`.
#[derive(Deserialize)]
pub struct Following {
    pub phase: Phase,
    source: Vec<String>,
    revision: Revision,
    source_revision: Option<Revision>,
    lag_revisions: Option<u64>,
    lag_seconds: Option<f64>,
    pub copied_keys: Option<u64>,
    pub source_keys: Option<u64>,
    /// Release 0.4.0 does not send it.
    compared: Option<bool>,
    pub problem: Option<String>,
    credentials: Option<Credentials>,
}

/// Those of the source, if the cluster takes them.
#[derive(Deserialize)]
struct Credentials {
    taken: bool,
    missing: Vec<String>,
}

impl Following {
    pub fn describe(&self) -> String {
        let mut lines = vec![format!("phase:    {}", self.show_phase())];
        let problem = self.problem.iter().map(|problem| format!("problem:  {problem}"));
        if self.phase == Phase::None {
            lines.extend(problem);
            return lines.join("\n");
        }
        let of_source = self.source_revision.map_or("unknown".into(), |revision| revision.to_string());
        lines.push(format!("source:   {}", self.source.join(",")));
        lines.push(format!("revision: {} (source: {of_source})", self.revision));
        lines.extend(self.copied().map(|copied| format!("copied:   {copied}")));
        lines.push(format!("lag:      {}", self.lag()));
        let compared = self.compared.filter(|_| self.phase == Phase::Following);
        lines.extend(compared.map(|all| format!("compared: {}", if all { "all keys" } else { "not yet" })));
        let taken =
            |it: &Credentials| format!("credentials: {}", if it.taken { "taken" } else { "not taken yet" });
        lines.extend(self.credentials.iter().map(taken).chain(self.missing()).chain(problem));
        lines.join("\n")
    }

    pub fn awaits_credentials(&self) -> bool {
        self.credentials.as_ref().is_some_and(|credentials| !credentials.taken)
    }

    /// One line, or `None` if the cluster does not follow.
    pub fn summary(&self) -> Option<String> {
        let detail = self.copied().unwrap_or_else(|| format!("lag {}", self.lag()));
        (self.phase != Phase::None)
            .then(|| format!("{} ({}), {detail}", self.source.join(","), self.show_phase()))
    }

    pub fn after_start(&self) -> String {
        let first = format!("following {} at revision {}", self.source.join(","), self.revision);
        Vec::from_iter([first].into_iter().chain(self.missing())).join("\n")
    }

    pub fn after_stop(&self) -> String {
        match self.phase {
            Phase::None => "stopped: the incomplete copy is discarded, and the cluster takes writes".into(),
            _ => format!(
                "stopped at revision {}: the keys stay read-only until follow start or follow promote --force",
                self.revision
            ),
        }
    }

    fn missing(&self) -> impl Iterator<Item = String> + '_ {
        self.credentials.iter().flat_map(|it| &it.missing).map(|missing| format!("missing:  {missing}"))
    }

    fn show_phase(&self) -> String {
        let color = match self.phase {
            Phase::None => return "none (the cluster takes writes)".into(),
            Phase::Following => AnsiColor::Green,
            Phase::Copying | Phase::Stopped => AnsiColor::Yellow,
            Phase::Halted => AnsiColor::Red,
        };
        paint(color.on_default(), self.phase.name())
    }

    fn copied(&self) -> Option<String> {
        let copied = self.copied_keys?;
        Some(self.source_keys.map_or(count_keys(copied), |all| format!("{copied} of {}", count_keys(all))))
    }

    fn lag(&self) -> String {
        match (self.lag_revisions.map(|lag| count(lag, "revision")), self.lag_seconds.map(show_seconds)) {
            (Some(revisions), Some(time)) => format!("{revisions}, {time}"),
            (Some(known), None) | (None, Some(known)) => known,
            (None, None) => "unknown".into(),
        }
    }
}

/// `POST /v1/follow/promote`.
#[derive(Deserialize)]
pub struct Promotion {
    revision: Revision,
    followed_revision: Revision,
    source_revision: Option<Revision>,
    lag_seconds: Option<f64>,
    /// `None` if it was forced.
    compared_keys: Option<u64>,
    leases: u64,
}

impl Promotion {
    pub fn describe(&self) -> String {
        let Self { revision, followed_revision: followed, .. } = *self;
        let leases = count(self.leases, "lease");
        if let Some(keys) = self.compared_keys.map(count_keys) {
            return format!("promoted at revision {revision}: compared {keys}, renewed {leases}");
        }
        let missing = match self.source_revision.filter(|known| *known > followed) {
            Some(known) => {
                format!("revisions {} to {known} are missing, and later ones may be", followed + 1)
            }
            None => "later revisions may be missing".into(),
        };
        let span =
            self.lag_seconds.map(show_seconds).map(|lag| format!(". It was last up to date {lag} ago"));
        format!(
            "promoted by force at revision {revision}: renewed {leases}\n\
             the cluster has the source's history up to revision {followed}; {missing}{}",
            span.unwrap_or_default()
        )
    }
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
            let text = for_text::<Following>(&status).expect("a status").describe();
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
            let text = for_text::<Promotion>(&answer).expect("a promotion").describe();
            assert!(text.ends_with(&format!("up to revision 7; {said}")), "{text}");
        }
    }
}
