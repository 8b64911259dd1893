//! Each API server watches every kind, with previous values.
//!
//! Invariant: an event's previous value is that of the key's event before it, so a missing event is a fault.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use etcd_client::{Event, WatchOptions};
use tokio::task::spawn_local;
use tokio::time::sleep;
use vaultdb_bench::Plan;

use super::kinds::{Kind, KINDS};
use super::objects::stamp_of;
use super::Run;
use crate::connection::connect;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The last events may arrive this many pauses after the last write.
const DRAIN_PAUSES_MAX: usize = 200;

pub struct Watch {
    kind: usize,
    revision: i64,
    /// The revision and the stamp of each key.
    seen: Vec<(i64, u64)>,
}

pub async fn begin(run: &Rc<Run>, plan: &Plan) -> Result<Vec<Rc<RefCell<Watch>>>, String> {
    let mut watches = Vec::new();
    for kind in 0..KINDS.len() {
        // An API server has a connection for each kind.
        let mut clients = Vec::new();
        for endpoint in &plan.endpoints {
            clients.push(connect(plan, endpoint).await?.watch_client().max_decoding_message_size(usize::MAX));
        }
        for _ in &plan.endpoints {
            let seen = run.stored.borrow().revisions[kind].iter().map(|revision| (*revision, 0)).collect();
            let watch = Rc::new(RefCell::new(Watch { kind, revision: run.revision.get(), seen }));
            watches.push(watch.clone());
            clients.rotate_left(1);
            let (run, clients) = (run.clone(), clients.clone());
            spawn_local(async move {
                let fault = follow(&run, &watch, clients).await;
                run.fault.borrow_mut().get_or_insert(fault);
            });
        }
    }
    Ok(watches)
}

/// Resumes on the next endpoint after an error. Returns the fault that has ended the watch.
async fn follow(run: &Run, watch: &RefCell<Watch>, clients: Vec<etcd_client::WatchClient>) -> String {
    let prefix = KINDS[watch.borrow().kind].prefix;
    for mut client in clients.into_iter().cycle() {
        let options = WatchOptions::new()
            .with_prefix()
            .with_prev_key()
            .with_start_revision(watch.borrow().revision + 1);
        if let Ok(mut stream) = client.watch(prefix, Some(options)).await {
            while let Ok(Some(response)) = stream.message().await {
                if response.canceled() {
                    return format!(
                        "the watch of {prefix} has ended: compacted at {}",
                        response.compact_revision()
                    );
                }
                for event in response.events() {
                    let Some(due) = watch.borrow_mut().accept(event) else {
                        return format!("an event of {prefix} does not follow from the one before it");
                    };
                    run.windows.borrow_mut().add_event(due, run.began.elapsed());
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    "there is no endpoint".into()
}

impl Watch {
    /// Returns when the write was due, or `None` if the event is wrong.
    fn accept(&mut self, event: &Event) -> Option<Duration> {
        let (new, old) = event.kv().zip(event.prev_kv())?;
        let seen = self.seen.get_mut(Kind::number(new.key())?)?;
        if *seen != (old.mod_revision(), stamp_of(self.kind, old.value())?)
            || new.mod_revision() <= self.revision
        {
            return None;
        }
        *seen = (new.mod_revision(), stamp_of(self.kind, new.value())?);
        self.revision = new.mod_revision();
        Some(Duration::from_micros(seen.1))
    }

    fn has_all_events(&self, run: &Run) -> bool {
        self.seen
            .iter()
            .zip(&run.stored.borrow().revisions[self.kind])
            .all(|((seen, _), written)| seen >= written)
    }
}

pub async fn wait_for_all_events(run: &Run, watches: &[Rc<RefCell<Watch>>]) {
    for _ in 0..DRAIN_PAUSES_MAX {
        if watches.iter().all(|watch| watch.borrow().has_all_events(run)) {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
    run.fault.borrow_mut().get_or_insert("the last events have not arrived".into());
}
