//! Recorded operations on keys, with times and responses: the input of the linearizability checker.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Read,
    Write {
        value: String,
    },
    Delete,
    /// `If-None-Match: *`: succeeds only if the key is absent.
    Create {
        value: String,
    },
    /// `If-Match` with the ETag returned with `from`. Values are unique, so the value identifies the ETag.
    Swap {
        from: String,
        value: String,
    },
}

impl Action {
    /// The value that the operation writes.
    pub fn value(&self) -> Option<&str> {
        match self {
            Action::Write { value } | Action::Create { value } | Action::Swap { value, .. } => Some(value),
            Action::Read | Action::Delete => None,
        }
    }
}

/// The outcome as far as the client knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The value returned by a read; `None` if the key is absent.
    Found(Option<String>),
    /// The write took effect.
    Done,
    /// The delete took effect; says whether the key existed.
    Deleted(bool),
    /// The condition of the write was not met (412).
    Refused,
    /// The operation has no effect, now or later.
    Failed(String),
    /// The operation may take effect once, at any time after it was sent, or never.
    Unknown(String),
}

#[derive(Debug, Clone)]
pub struct Operation {
    pub client: usize,
    pub node: usize,
    pub action: Action,
    pub answer: Answer,
    /// Time just before the request was sent, in nanoseconds of a monotonic clock shared by all clients.
    pub began_ns: u64,
    /// Time just after the response arrived. Ignored if the outcome is unknown.
    pub ended_ns: u64,
}

impl Operation {
    /// Whether the operation can only take effect before [`Operation::ended_ns`].
    pub fn is_settled(&self) -> bool {
        !matches!(self.answer, Answer::Unknown(_))
    }

    /// Whether the operation is relevant for the check: failed reads and unapplied writes are not.
    pub fn counts(&self) -> bool {
        match &self.answer {
            Answer::Failed(_) => false,
            Answer::Unknown(_) => self.action != Action::Read,
            Answer::Found(_) | Answer::Done | Answer::Deleted(_) | Answer::Refused => true,
        }
    }

    /// The value that the response gives information about.
    pub fn observed(&self) -> Option<&str> {
        match (&self.action, &self.answer) {
            (_, Answer::Found(found)) => found.as_deref(),
            (Action::Swap { from, .. }, _) => Some(from),
            _ => None,
        }
    }

    /// Whether the operation does not change the state.
    pub fn is_observation(&self) -> bool {
        matches!(self.answer, Answer::Found(_) | Answer::Refused | Answer::Deleted(false))
    }

    /// One line, with times in milliseconds since `origin_ns`.
    pub fn line(&self, origin_ns: u64) -> String {
        let ms = |ns: u64| (ns as f64 - origin_ns as f64) / 1e6;
        let end =
            if self.is_settled() { format!("{:10.3}", ms(self.ended_ns)) } else { "         ∞".into() };
        format!(
            "[{:10.3} ..{end}] client {} at node{}: {} -> {}",
            ms(self.began_ns),
            self.client,
            self.node,
            self.action,
            self.answer
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Read => f.write_str("read"),
            Action::Write { value } => write!(f, "write {value}"),
            Action::Delete => f.write_str("delete"),
            Action::Create { value } => write!(f, "write {value} if absent"),
            Action::Swap { from, value } => write!(f, "write {value} if it is {from}"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Answer::Found(Some(value)) => f.write_str(value),
            Answer::Found(None) => f.write_str("absent"),
            Answer::Done => f.write_str("done"),
            Answer::Deleted(true) => f.write_str("deleted"),
            Answer::Deleted(false) => f.write_str("was absent"),
            Answer::Refused => f.write_str("condition refused"),
            Answer::Failed(why) => write!(f, "not applied ({why})"),
            Answer::Unknown(why) => write!(f, "unknown ({why})"),
        }
    }
}

/// Recorded operations by key.
pub type Histories = BTreeMap<String, Vec<Operation>>;
