#![allow(clippy::unwrap_used)]

use std::iter::from_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::FutureExt;
use vaultdb_kv::Principal;

use super::callers::{CALLERS_KEPT, REPORTED_MAX};
use super::*;

/// One connection for each name.
fn flows<const N: usize>(names: [&str; N]) -> [Flow; N] {
    let callers = Callers::default();
    names.map(|name| Flow::of(callers.account(name.into())))
}

fn drain(queue: &mut FairQueue<char>) -> String {
    from_fn(|| queue.pop_if(|_| true)).collect()
}

#[test]
fn flows_take_turns_by_cost_and_keep_their_order() {
    let ([heavy, light], mut queue) = (flows(["a", "b"]), FairQueue::default());
    for (item, cost) in [('A', 30), ('B', 30), ('C', 1)] {
        queue.push(&heavy, cost, item);
    }
    "abcdefg".chars().for_each(|item| queue.push(&light, 10, item));
    assert_eq!(drain(&mut queue), "abAcdeBfCg");
    queue.push(&light, 2, 'h');
    queue.push(&heavy, 1, 'D');
    assert_eq!(drain(&mut queue), "Dh");
}

#[test]
fn more_connections_give_a_caller_no_more() {
    let (all, mut queue) = (flows(["a", "b", "b", "b", "b"]), FairQueue::default());
    for _ in 0..1_000 {
        all.iter().zip("a1234".chars()).for_each(|(flow, item)| queue.push(flow, 10, item));
    }
    let served = &drain(&mut queue)[..800];
    assert_eq!(['a', '1', '2', '3', '4'].map(|item| served.matches(item).count()), [400, 100, 100, 100, 100]);
}

#[test]
fn a_full_queue_loses_the_newest_item_of_the_largest_flow() {
    let ([busy, quiet], mut queue) = (flows(["a", "b"]), FairQueue::default());
    "ABCD".chars().for_each(|item| queue.push(&busy, 10, item));
    assert_eq!(
        [queue.displace(&busy, 1), queue.displace(&quiet, 40), queue.displace(&quiet, 35)],
        [None, None, Some('D')]
    );
    queue.push(&quiet, 35, 'a');
    assert_eq!(queue.remove_all(|item| *item == 'C'), ['C']);
    queue.push(&busy, 10, 'E');
    assert_eq!(drain(&mut queue), "ABEa");
}

#[test]
fn one_flow_gets_the_whole_limit_and_others_the_reserve() {
    let [busy, same_caller, other] = flows(["a", "a", "b"]);
    let limit = FairLimit::new(Resource::Requests, 320);
    for _ in 0..2 {
        let all = [&busy, &same_caller, &other];
        let held = all.map(|flow| (0..999).filter(|_| limit.try_acquire(flow, 1)).count());
        assert_eq!(held, [320, 10, 10]);
        all.iter().zip(held).for_each(|(flow, amount)| limit.release(flow, amount));
        assert_eq!(limit.used(), 0);
    }
}

#[test]
fn a_semaphore_serves_in_turn_and_survives_those_who_leave() {
    let ([busy, quiet], semaphore) = (flows(["a", "b"]), FairSemaphore::new(1));
    let permit = semaphore.try_acquire(1).unwrap();
    let [first, called, absent, mut last, mut light] =
        [(&busy, 9), (&busy, 1), (&busy, 1), (&busy, 9), (&quiet, 5)].map(|(flow, cost)| {
            let mut waiting = Box::pin(semaphore.acquire(flow, cost, 1));
            assert!((&mut waiting).now_or_never().is_none());
            waiting
        });
    drop((absent, first, called, permit));
    assert!(semaphore.try_acquire(1).is_none() && (&mut last).now_or_never().is_none());
    assert!((&mut light).now_or_never().is_some() && (&mut last).now_or_never().is_some());
    assert!(semaphore.try_acquire(1).is_some());
}

#[test]
fn the_report_has_the_busiest_and_the_refused() {
    let callers = Arc::new(Callers::default());
    for number in 1..=50 {
        let requests = async {
            attribute(None);
            Flow::current().count_cost(number.into());
            attribute(Some(&Principal::Admin));
            count_refusal();
        };
        ClientConnection::new(callers.clone(), Ipv4Addr::new(10, 0, 0, number).into())
            .serve(requests)
            .now_or_never()
            .unwrap();
    }
    callers.end_period();
    let report = Vec::from_iter(
        callers.report().into_iter().map(|caller| (caller.name, caller.requests, caller.refused)),
    );
    assert_eq!(report[0], ("10.0.0.50".into(), 1, 0));
    assert_eq!(report[REPORTED_MAX..], [("admin".into(), 50, 50)]);
    callers.end_period();
    assert_eq!(callers.report(), []);
}

#[test]
fn only_callers_that_have_left_are_forgotten() {
    let callers = Callers::default();
    let (present, gone) =
        (callers.account("present".into()), Arc::downgrade(&callers.account("gone".into())));
    (0..CALLERS_KEPT).for_each(|number| drop(callers.account(number.to_string())));
    assert!(gone.upgrade().is_none() && Arc::ptr_eq(&present, &callers.account("present".into())));
}
