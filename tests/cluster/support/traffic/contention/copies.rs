//! Moves and copies between a contended key and a new one that only this client knows. To the contended key, they are deletes and
//! writes. Some answers are treated as lost, and their requests repeated on the next node.

use super::{Recorder, ANSWER_GRACE};
use crate::support::http::{Failure, Request, Response};
use crate::support::operations::{Action, Answer};

const LOST_PERCENT: u64 = 30;

impl Recorder {
    /// `action` is a delete, a write or a create.
    pub(super) fn copy_or_move(&mut self, key: &str, action: &Action, node: usize) -> Answer {
        let own = format!("own/{key}-{}-{}", self.client, self.written);
        let Some(value) = action.value() else {
            return self.send_repeatedly(key, action, &format!("move?key={key}&to={own}"), node);
        };
        let put = self.timed(Request::put, &format!("/v1/kv/{own}?"), value);
        if !self.clients[node].send(&put).is_ok_and(|response| response.status == 200) {
            return Answer::Failed("it has no source".into());
        }
        let route = if self.dice.chance(50) { "move" } else { "copy" };
        let overwrite = matches!(action, Action::Write { .. });
        self.send_repeatedly(key, action, &format!("{route}?key={own}&to={key}&overwrite={overwrite}"), node)
    }

    fn timed(&self, build: fn(String, String) -> Request, path: &str, body: &str) -> Request {
        let timeout = self.plan.timeout;
        build(format!("{path}timeout={}ms", timeout.as_millis()), body.into()).limit(timeout + ANSWER_GRACE)
    }

    fn send_repeatedly(&mut self, key: &str, action: &Action, path: &str, node: usize) -> Answer {
        let request = self
            .timed(Request::post, &format!("/v1/{path}&"), "")
            .header("Idempotency-Key", &format!("{}-{}", self.client, self.written));
        let response = self.clients[node].send(&request);
        let first = self.judge_copy(key, action, response);
        let is_applied = matches!(first, Answer::Done | Answer::Deleted(true));
        let is_lost = matches!(first, Answer::Unknown(_)) || (is_applied && self.dice.chance(LOST_PERCENT));
        if !is_lost {
            return first;
        }
        // Others get the time to change the key, so that a second effect would show.
        std::thread::sleep(self.plan.rest * 4);
        let next = (node + 1) % self.clients.len();
        let response = self.clients[next].send(&request);
        match self.judge_copy(key, action, response) {
            second @ (Answer::Done | Answer::Deleted(true)) => second,
            second @ (Answer::Refused | Answer::Deleted(false)) if is_applied => {
                self.surprises.push(format!("{path} was applied, but its repetition says: {second}"));
                first
            }
            _ => first,
        }
    }

    fn judge_copy(&mut self, key: &str, action: &Action, response: Result<Response, Failure>) -> Answer {
        match response.as_ref().map(|response| (response.status, response.text())) {
            Ok((200, _)) if *action == Action::Delete => Answer::Deleted(true),
            Ok((404, _)) if *action == Action::Delete => Answer::Deleted(false),
            Ok((409, text)) if text.contains("exists with another value") => Answer::Refused,
            Ok((409, text)) => Answer::Failed(text),
            // The reads of its plan can fail, too.
            Ok((503, text)) if text.contains("\"applied\":\"no\"") => Answer::Failed(text),
            _ => self.judge_write(key, action, response),
        }
    }
}
