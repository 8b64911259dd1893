//! Nodes with default settings whose own data fills their disks: they never exit, and need no operator.

use serde_json::json;

use super::small_disks::{Nodes, DISK_MIB, LIMIT, MIB, VALUE_BYTES};
use crate::support::commands::output_of;
use crate::support::{eventually, Request, Turn};

#[test]
fn most_of_the_disk_is_usable_and_one_delete_frees_it() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    nodes.write(DISK_MIB * 7 / 10, 0);
    let is_refused = (0..1_000).any(|number| !nodes.put(&format!("odd/more{number}"), number));
    assert!(is_refused);

    // Every file keeps half of its values, so all of them have to be rewritten.
    nodes.delete("odd/");
    for number in 0..DISK_MIB / 4 * MIB / VALUE_BYTES as u64 {
        eventually("the space is free", LIMIT, || {
            nodes.put(&format!("new/{number}"), number).then_some(()).ok_or_else(|| format!("value {number}"))
        });
    }
    nodes.check(0, 2, 0);
    nodes.assert_running();
}

/// Writes values until the cluster refuses them and the first node is tight.
fn fill(nodes: &Nodes, prefix: &str) {
    let mut numbers = 0..;
    eventually("the first node is tight", LIMIT, || {
        for number in numbers.by_ref().take(1_000) {
            if !nodes.put(&format!("{prefix}{number}"), number) {
                break;
            }
        }
        let disk = &nodes.cluster.status(0).0["disk"];
        (disk["state"] == "tight").then_some(()).ok_or(disk.to_string())
    });
}

/// The followers free the space of the delete at different times, and the writer resumes as soon as the first one has.
#[test]
fn a_leader_with_a_larger_disk_fills_its_followers_no_further_than_they_can_delete() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB / 2, DISK_MIB / 2, 4 * DISK_MIB]) else { return };
    nodes.ask_until_accepted(&Request::post("/v1/leader", r#"{"name":"node2"}"#));
    fill(&nodes, "more/");
    nodes.delete("more/");
    nodes.write(DISK_MIB / 4, 0);
    (0..3).for_each(|node| nodes.check(node, 0, 0));
    nodes.assert_running();
}

/// The leader sends the backlog faster than the follower can log it, so no measurement of the disk shows it in time.
#[test]
fn a_follower_that_catches_up_on_a_nearly_full_disk_never_fills_it() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[4 * DISK_MIB, 4 * DISK_MIB, DISK_MIB / 2]) else { return };
    nodes.write(66, 0);
    nodes.check(2, 4 * 66 - 1, 0);
    nodes.cluster.pause(2);
    let is_written = (0..4 * 14).all(|number| nodes.put(&format!("more/{number}"), number));
    nodes.cluster.resume(2);
    assert!(is_written);

    nodes.check(2, 0, 0);
    let log = nodes.cluster.nodes[2].log_text();
    assert!(!log.contains("No space left"), "{log}");
    nodes.assert_running();
}

/// The history takes the room again and again, but gives way to the node's own writes at once.
#[test]
fn overwriting_several_times_the_disk_needs_no_delete() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB / 2]) else { return };
    (0..12).for_each(|round| nodes.write(16, round));
    nodes.check(0, 0, 11);
    let events = nodes.cluster.ask(0, &Request::get("/v1/events")).text();
    assert!(events.contains("history_discarded"), "{events}");
    nodes.assert_running();
}

#[test]
fn a_node_whose_own_data_has_filled_its_disk_starts_reads_and_ends_a_large_lease() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB]) else { return };
    let granted = nodes.cluster.ask(0, &Request::post("/v1/leases", r#"{"ttl":"1h"}"#)).json();
    let lease = granted["lease"].as_str().unwrap();
    nodes.write_long_names(&format!("?lease={lease}"));
    nodes.write(1, 0);
    fill(&nodes, "more/");
    nodes.cluster.kill9(0);
    nodes.cluster.restart(0);
    nodes.check(0, 0, 0);

    eventually("the lease has ended", LIMIT, || {
        match nodes.cluster.ask(0, &Request::delete(format!("/v1/leases/{lease}"))) {
            response if matches!(response.status, 200 | 404) => Ok(()),
            response => Err(response.text()),
        }
    });
    // The lease ends in parts. Meanwhile a flush may wait for space, and requests with it.
    eventually("its keys are gone, and their space takes a value", LIMIT, || {
        let listed = nodes.cluster.ask(0, &Request::get("/v1/kv?prefix=long/&limit=1")).json();
        let written = nodes.cluster.put(0, "later", "v", "");
        (listed["items"] == json!([]) && written.status == 200).then_some(()).ok_or_else(|| written.text())
    });
    nodes.assert_running();
}

/// The last node is stopped with data that takes 60 % of its disk, and needs a snapshot of as much. Also returns its id.
fn with_outdated_follower() -> Option<(Nodes, Option<u64>)> {
    let mut nodes = Nodes::start(&[DISK_MIB; 3])?;
    let mib = DISK_MIB * 6 / 10;
    nodes.write(mib, 0);
    // Node 1 must have caught up as well, because the next writes need it for their majority.
    (1..3).for_each(|node| nodes.check(node, 4 * mib - 1, 0));
    let id = nodes.cluster.status(2).id();
    nodes.cluster.terminate(2);
    nodes.write(mib / 4, 1);
    Some((nodes, id))
}

#[test]
fn a_snapshot_arrives_although_the_old_data_takes_most_of_the_disk() {
    let _turn = Turn::alone();
    let Some((mut nodes, id)) = with_outdated_follower() else { return };
    nodes.cluster.restart(2);
    nodes.check(2, 0, 1);
    nodes.check(2, 400, 0);
    assert!(nodes.cluster.nodes[2].log_text().contains("does not fit beside the outdated data"));
    assert_eq!(nodes.cluster.status(2).id(), id);
    nodes.assert_running();
}

#[test]
fn a_follower_that_dies_after_it_has_removed_its_data_is_repaired() {
    let _turn = Turn::alone();
    let Some((mut nodes, id)) = with_outdated_follower() else { return };
    nodes.cluster.nodes[2].env.push(("VAULT_FAILPOINT", "snapshot-received:1".into()));
    nodes.cluster.restart(2);
    nodes.cluster.nodes[2].env.pop();
    eventually("it dies", LIMIT, || nodes.cluster.nodes[2].exited().ok_or("it runs".into()));

    nodes.cluster.restart(2);
    nodes.check(2, 0, 1);
    nodes.check(2, 400, 0);
    assert_eq!(nodes.cluster.status(2).id(), id);
    nodes.assert_running();
}

#[test]
fn a_follower_with_a_smaller_disk_names_what_it_lacks_and_catches_up_after_a_delete() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB, DISK_MIB, DISK_MIB / 3]) else { return };
    nodes.write(DISK_MIB * 6 / 10, 0);
    eventually("health names the missing bytes", LIMIT, || match nodes.cluster.status(2).component("disk") {
        (_, reason) if reason.contains("MiB are missing for a snapshot") => Ok(()),
        (_, reason) => Err(reason),
    });
    nodes.assert_running();

    delete_all_and_check_follower(&mut nodes);
}

#[test]
fn a_follower_that_its_data_has_paused_resumes_after_a_delete_in_a_quiet_cluster() {
    let _turn = Turn::alone();
    let Some(mut nodes) = Nodes::start(&[DISK_MIB * 2, DISK_MIB * 2, DISK_MIB / 3]) else { return };
    let is_paused = |nodes: &Nodes| nodes.cluster.status(2).0["disk"]["state"] == "paused";
    for number in (0..).take_while(|_| !is_paused(&nodes)) {
        assert!(nodes.put(&format!("odd/{number}"), number));
    }
    nodes.delete("odd/");
    nodes.compact();
    eventually("the follower has the delete", LIMIT, || {
        let response =
            nodes.cluster.send(2, &Request::get("/v1/kv/odd/0")).map_err(|error| format!("{error:?}"))?;
        (response.status == 404).then_some(()).ok_or_else(|| response.text())
    });
    nodes.assert_running();
}

#[test]
fn a_standby_with_less_space_than_its_full_source_gets_the_deletes() {
    let _turn = Turn::alone();
    let etcd_addr = format!("127.0.0.1:{}", crate::support::ports::free());
    let Some(source) = Nodes::start_with(&[DISK_MIB], &[("VAULTDB_ETCD_ADDR", &etcd_addr)]) else { return };
    let Some(mut standby) = Nodes::start(&[DISK_MIB - 2]) else { return };
    output_of(&standby.cluster, &format!("follow start --from http://{etcd_addr}"));
    fill(&source, "odd/");
    source.delete("odd/");
    // A standby frees the space of a delete only after the next write.
    source.write(1, 1);
    standby.check(0, 0, 1);
    standby.assert_running();
}

#[test]
fn a_standby_skips_deleted_values_for_which_it_never_had_space() {
    let _turn = Turn::alone();
    let etcd_addr = format!("127.0.0.1:{}", crate::support::ports::free());
    let Some(source) = Nodes::start_with(&[DISK_MIB], &[("VAULTDB_ETCD_ADDR", &etcd_addr)]) else { return };
    let Some(mut standby) = Nodes::start(&[DISK_MIB]) else { return };
    output_of(&standby.cluster, &format!("follow start --from http://{etcd_addr}"));
    source.write(1, 0);
    standby.check(0, 0, 0);
    standby.disks[0].leave(48 * MIB);
    assert!((0..200).all(|number| source.put(&format!("large/{number}"), number)));
    source.delete("large/");
    assert!(source.put("even/0", 1));
    standby.check(0, 0, 1);
    standby.assert_running();
}

/// A copy of the new values does not fit beside the old ones.
#[test]
fn a_standby_catches_up_after_another_program_has_filled_its_disk() {
    let _turn = Turn::alone();
    let etcd_addr = format!("127.0.0.1:{}", crate::support::ports::free());
    let Some(source) = Nodes::start_with(&[4 * DISK_MIB], &[("VAULTDB_ETCD_ADDR", &etcd_addr)]) else {
        return;
    };
    let Some(mut standby) = Nodes::start(&[DISK_MIB]) else { return };
    output_of(&standby.cluster, &format!("follow start --from http://{etcd_addr}"));
    let mib = DISK_MIB / 2;
    source.write(1, 0);
    standby.check(0, 0, 0);
    source.write(mib, 0);
    standby.check(0, 4 * mib - 1, 0);
    standby.cluster.pause(0);
    source.write(mib, 1);
    standby.disks[0].leave(4 * MIB);
    standby.cluster.resume(0);
    eventually("the standby has considered a copy", LIMIT, || {
        // The other program also takes the space that the node frees.
        standby.disks[0].leave(4 * MIB);
        let log = standby.cluster.nodes[0].log_text();
        log.contains("a new copy would not fit either").then_some(()).ok_or("no such line".to_owned())
    });
    standby.disks[0].clear();
    standby.check(0, 4 * mib - 1, 1);
    standby.assert_running();
}

fn delete_all_and_check_follower(nodes: &mut Nodes) {
    nodes.delete("odd/");
    nodes.delete("even/");
    nodes.write(1, 1);
    nodes.compact();
    nodes.check(2, 0, 1);
    nodes.assert_running();
}
