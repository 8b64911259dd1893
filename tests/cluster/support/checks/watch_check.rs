//! Checks what watches have yielded against the history, and the history against listings.

use std::collections::BTreeMap;

use vaultdb_client::{Event, Item, Revision, Versioned};

/// The events of one call, and the revision up to which the watch then claimed to be complete.
pub type Step = (Vec<Event>, Revision);

/// The history of a cluster that was empty must explain its versions and old values, and lead to the `listed` state.
pub fn check_history(history: &[Event], listed: &[Item]) -> Result<(), String> {
    let mut state = BTreeMap::<&[u8], &Versioned>::new();
    for event in history {
        let before = state.remove(&*event.key);
        if event.before.as_ref() != before {
            return Err(format!("wrong old value: {event:?} after {before:?}"));
        }
        let Some(after) = &event.after else { continue };
        if (after.created, after.version)
            != before.map_or((event.revision, 1), |old| (old.created, old.version + 1))
        {
            return Err(format!("wrong version: {event:?}"));
        }
        state.insert(&event.key, after);
    }
    let replayed = state.iter().map(|(key, state)| (*key, Some(&state.value), state.revision));
    match replayed.eq(listed.iter().map(|item| (&*item.key, item.value.as_ref(), item.revision))) {
        true => Ok(()),
        false => Err("wrong state: the events do not lead to the listed keys".into()),
    }
}

/// `expected` are the events of the history that the watch asked for.
pub fn check_watch(steps: &[Step], expected: &[Event]) -> Result<(), String> {
    let mut revisions = expected.chunk_by(|one, next| one.revision == next.revision).peekable();
    let mut reached = 0;
    for (events, progress) in steps {
        if *progress < reached || events.iter().any(|event| event.revision <= reached) {
            return Err(format!("repeated or out of order: {events:?} up to {progress} after {reached}"));
        }
        let due = revisions.next_if(|next| next[0].revision <= *progress).unwrap_or_default();
        if events.is_empty() && !due.is_empty() {
            return Err(format!("early progress: {progress} before {due:?}"));
        }
        if events != due {
            return Err(format!("wrong events: {events:?} instead of {due:?}"));
        }
        reached = *progress;
    }
    revisions.next().map_or(Ok(()), |missing| Err(format!("incomplete: no {missing:?}")))
}
