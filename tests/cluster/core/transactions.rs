//! Concurrent transfers between accounts keep their sum at every revision, and each is applied once, even if the leader dies.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::{dice, eventually, http, Cluster, Dice, Request};

const NODES: usize = 3;
const ACCOUNTS: u64 = 8;
const CLIENTS: u64 = 6;
const TRANSFERS_PER_CLIENT: u64 = 40;
const PROGRESS_LIMIT: Duration = Duration::from_secs(90);

struct Teller<'a> {
    ports: &'a [u16],
    dice: Dice,
}

impl Teller<'_> {
    /// Tries random nodes until one answers.
    fn send(&mut self, request: &Request) -> Value {
        eventually("a node answers", PROGRESS_LIMIT, || {
            let port = self.ports[self.dice.below(NODES as u64) as usize];
            let answer = http::send(port, request).map_err(|failure| failure.to_string())?;
            assert!(matches!(answer.status, 200 | 429 | 503 | 504), "{}", answer.text());
            (answer.status == 200).then(|| answer.json()).ok_or_else(|| answer.text())
        })
    }

    /// Returns whether the accounts were unchanged since they were read.
    fn transfer(&mut self, id: &str) -> bool {
        let accounts = self.dice.some_of(2, ACCOUNTS as usize);
        let gets: Vec<_> = accounts.iter().map(|n| json!({"get": {"key": format!("account/{n}")}})).collect();
        let read = self.send(&Request::post("/v1/txn", json!({ "then": gets }).to_string()));
        let amount = self.dice.within(1..1_000) as i64;
        let (mut unchanged, mut writes) = (Vec::new(), Vec::new());
        for (result, change) in read["results"].as_array().unwrap().iter().zip([-amount, amount]) {
            let item = &result["items"][0];
            unchanged.push(json!({"key": item["key"], "revision": item["revision"]}));
            writes.push(json!({"set": {"key": item["key"], "value": (balance(item) + change).to_string()}}));
        }
        let all = json!({"get": {"prefix": "account/"}});
        let body = json!({"if": unchanged, "then": [writes[0], writes[1], all], "else": [all]});
        let request = Request::post("/v1/txn", body.to_string()).header("Idempotency-Key", id);
        let answer = self.send(&request);
        check_sum(answer["results"].as_array().unwrap().last().unwrap());
        assert_eq!(self.send(&request), answer, "a repetition gets the same answer");
        answer["succeeded"] == true
    }
}

fn balance(item: &Value) -> i64 {
    item["value"].as_str().unwrap().parse().unwrap()
}

fn check_sum(listing: &Value) {
    let items = listing["items"].as_array().unwrap();
    assert_eq!((items.len() as u64, items.iter().map(balance).sum::<i64>()), (ACCOUNTS, 0), "{listing}");
}

#[test]
fn transfers_keep_the_sum_when_the_leader_dies() {
    let mut cluster = Cluster::start(NODES);
    let first = (0..ACCOUNTS).map(|n| cluster.must_put(0, &format!("account/{n}"), "0")).max().unwrap();
    let (ports, done, seed) = (&cluster.ports(), &AtomicU64::new(0), dice::seed());
    let leader = cluster.leader();
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn(move || {
                let mut teller = Teller { ports, dice: Dice::new(seed ^ client) };
                let attempts = 0..100 * TRANSFERS_PER_CLIENT;
                let transfers = attempts.filter(|attempt| teller.transfer(&format!("{client}-{attempt}")));
                for _ in transfers.take(TRANSFERS_PER_CLIENT as usize) {
                    done.fetch_add(1, SeqCst);
                }
            });
        }
        eventually("transfers are under way", PROGRESS_LIMIT, || match done.load(SeqCst) {
            TRANSFERS_PER_CLIENT.. => Ok(()),
            count => Err(count.to_string()),
        });
        cluster.kill9(leader);
        cluster.wait_for_leader_other_than(leader);
        cluster.restart(leader);
    });
    cluster.wait_formed();
    cluster.wait_converged();
    let last = first + CLIENTS * TRANSFERS_PER_CLIENT;
    assert_eq!(cluster.status(leader).revision(), last, "one revision for each acknowledged transfer");
    for revision in first..=last {
        let request = Request::get(format!("/v1/kv?revision={revision}&consistency=stale"));
        let states: Vec<_> = (0..NODES).map(|node| cluster.ask(node, &request).json()).collect();
        check_sum(&states[0]);
        assert!(
            states.iter().all(|state| *state == states[0] && state["revision"] == revision),
            "{states:?}"
        );
    }
}
