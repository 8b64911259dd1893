//! Divides the memory budget of a node among its caches, buffers and limits.
//!
//! Invariant: a share decides when a request waits or is refused, never what a log entry does. So the nodes of a cluster may have
//! different budgets.

use crate::error::ConfigError;
use crate::schema::Config;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

const BUDGET_BYTES_MIN: usize = 256 * MIB;
/// For code, threads, compactions, and freed memory that the allocator has not returned yet.
const FIXED_BYTES: usize = 48 * MIB;
/// What the smallest budget leaves for shares.
const ROOM_BYTES_MIN: usize = BUDGET_BYTES_MIN - FIXED_BYTES;
/// From this budget on, the kernel sizes the buffers of sockets. It gives each up to several MiB.
const FREE_SOCKETS_BYTES_MIN: usize = 4096 * MIB;
/// With the buffers of its socket. An idle connection takes less, one in the middle of a transfer more.
const CONNECTION_BYTES: usize = 80 * KIB;
/// Of each port, even if settings leave no memory for them.
const CONNECTIONS_MIN: usize = 256;
/// Typical on the leader: 450 bytes with its timer, and the name of its owner.
const LEASE_BYTES: usize = 512;
/// Leases may take this part of the budget. It is not set aside, since most clusters have few.
const LEASE_DIVISOR: usize = 4;
/// An idempotency key whose response was discarded is a hash of 8 bytes, in a list with some spare room.
const IDEMPOTENCY_KEY_BYTES: usize = 9;
/// Such keys may take this part of the budget. It is not set aside, since only minutes of writes at a high rate fill it.
const IDEMPOTENCY_KEY_DIVISOR: usize = 8;
/// Slow bodies get a quarter of the memory for bodies, and the largest value must fit into that.
const VALUES_IN_FLIGHT_MIN: usize = 4;

/// The limits that follow from a memory budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryShares {
    /// Ports for clients.
    pub ports: usize,
    /// Whether settings take more than the budget has.
    pub is_overdrawn: bool,
    /// Threads of each port.
    pub workers: usize,

    pub cache_bytes: usize,
    pub block_cache_bytes: usize,
    pub write_buffer_bytes: usize,
    /// One table of applied changes that RocksDB does not have yet.
    pub write_behind_bytes: usize,
    pub header_bytes: usize,
    pub wal_cache_bytes: usize,
    pub wal_queue_bytes: usize,
    /// To each peer.
    pub appends_in_flight: usize,

    pub requests_in_flight: usize,
    /// Of both ports together.
    pub body_bytes: usize,
    /// The keys and values of writes that are admitted and have no response yet.
    pub pending_bytes: usize,
    /// Responses to transactions and ranges that are being read or sent, with their encoded copies.
    pub answer_bytes: usize,
    pub streamed_listings: usize,
    pub watchers: usize,
    /// A further grant is refused before it reaches the log.
    pub leases: usize,
    /// The leader slows writes down so that no more idempotency keys must be remembered.
    pub idempotency_keys: usize,

    /// The events that the watchers of one worker hold, with their encoded copies.
    pub watch_bytes: usize,
    /// The reads of one worker that wait for the disk at once.
    pub disk_reads: usize,
    /// The pages of listings that one worker reads at once. They are few, because each takes a core and megabytes of memory.
    pub scans: usize,

    /// Of each port, like the next one.
    pub connections: usize,
    pub unsent_bytes: usize,
    /// Of each socket and direction. `None` leaves them to the kernel.
    pub socket_buffer_bytes: Option<usize>,
    /// Watch streams of the etcd port, and as many keepalive streams.
    pub streams: usize,
    /// Requests and streams of one HTTP/2 connection.
    pub connection_streams: usize,
    pub stream_window_bytes: usize,
    /// What HTTP/2 holds for the busy connections of each worker. It is a part of the memory of the connections, since the others need less.
    pub backlog_bytes: usize,
}

impl Default for MemoryShares {
    /// The shares of one worker on a machine with plenty of memory.
    fn default() -> Self {
        Self::new(&Config::default(), 64 << 30, 1).expect("the budget is above the minimum")
    }
}

impl MemoryShares {
    /// Settings win. If they take more than their shares, the other shares shrink. Connections get what is left.
    ///
    /// # Errors
    /// If the budget is below the minimum.
    pub fn new(config: &Config, budget_bytes: u64, processors: usize) -> Result<Self, ConfigError> {
        let budget = usize_of(budget_bytes);
        if budget < BUDGET_BYTES_MIN {
            return Err(ConfigError::Memory { mib: budget / MIB, mib_min: BUDGET_BYTES_MIN / MIB });
        }
        let room = budget - FIXED_BYTES;
        let unset = Config { etcd_addr: config.etcd_addr.clone(), ..Config::default() };
        let bytes = |config| Self::of_room(config, room, processors).bytes();
        let excess = bytes(config).saturating_sub(bytes(&unset));
        let shares = Self::of_room(config, room.saturating_sub(excess).max(ROOM_BYTES_MIN), processors);
        let left = room.saturating_sub(shares.bytes()) / CONNECTION_BYTES / shares.ports;
        Ok(Self {
            is_overdrawn: shares.bytes() > room,
            leases: budget / LEASE_DIVISOR / LEASE_BYTES,
            idempotency_keys: budget / IDEMPOTENCY_KEY_DIVISOR / IDEMPOTENCY_KEY_BYTES,
            connections: config.connections_max.map_or(left.max(CONNECTIONS_MIN), usize_of),
            socket_buffer_bytes: shares.socket_buffer_bytes.filter(|_| budget < FREE_SOCKETS_BYTES_MIN),
            ..shares
        })
    }

    /// Each share has its least size at the smallest budget, and grows in proportion to `room` until more would gain little.
    fn of_room(config: &Config, room: usize, processors: usize) -> Self {
        let grown = |least: usize| (least as u128 * room as u128 / ROOM_BYTES_MIN as u128) as usize;
        let share = |least: usize, most: usize| grown(least).min(most);
        let setting = |set: Option<u64>, least, most| set.map_or(share(least, most), usize_of);
        let workers = match config.http_workers {
            // Consensus and the log need the other processors.
            0 => share(1, (processors / 2).max(1)),
            workers => usize_of(workers),
        };
        let of_worker = |least: usize, most: usize| (grown(least) / workers).clamp(least, most);
        let body_bytes_min = VALUES_IN_FLIGHT_MIN * usize_of(config.value_bytes_max);
        let body_bytes = share(16 * MIB, 192 * MIB).max(body_bytes_min);
        let connection_streams = share(2_048, 4_096);
        Self {
            ports: 1 + usize::from(config.etcd_addr.is_some()),
            is_overdrawn: false,
            workers,
            cache_bytes: setting(config.cache_bytes, 6 * MIB, 256 * MIB),
            // It takes less than a 17th of the budget, and only what is read. So five nodes without limits can share a machine.
            block_cache_bytes: setting(config.block_cache_bytes, 12 * MIB, usize::MAX),
            write_buffer_bytes: setting(config.write_buffer_bytes, 4 * MIB, 32 * MIB),
            write_behind_bytes: share(4 * MIB, 24 * MIB),
            header_bytes: share(4 * MIB, 128 * MIB),
            wal_cache_bytes: setting(config.wal_cache_bytes, 2 * MIB, 32 * MIB),
            wal_queue_bytes: share(20 * MIB, 48 * MIB),
            appends_in_flight: share(2, 8),
            requests_in_flight: setting(config.requests_in_flight_max, 1_024, 4_096),
            body_bytes,
            pending_bytes: body_bytes.min(64 * MIB),
            answer_bytes: share(16 * MIB, 512 * MIB),
            streamed_listings: share(8, 64),
            watchers: share(12_288, 65_536),
            leases: 0,
            idempotency_keys: 0,
            watch_bytes: of_worker(4 * MIB, 32 * MIB),
            disk_reads: of_worker(8, 64),
            scans: of_worker(1, 4),
            connections: 0,
            unsent_bytes: share(4 * MIB, 128 * MIB),
            socket_buffer_bytes: Some(share(32 * KIB, 64 * KIB)),
            streams: share(1_024, 16_384),
            connection_streams,
            stream_window_bytes: share(64 * KIB, 128 * KIB),
            // At least the streams of one connection, at 5 KiB each.
            backlog_bytes: of_worker(12 * MIB, 96 * MIB).max(6 * KIB * connection_streams),
        }
    }

    /// The memory that all shares but the connections take when they are full, with their copies.
    fn bytes(&self) -> usize {
        // RocksDB has three memtables. One table is filled while another is written, for which it is copied.
        let store = self.cache_bytes
            + self.block_cache_bytes
            + 3 * self.write_buffer_bytes
            + 3 * self.write_behind_bytes
            + self.header_bytes;
        // A body and its decoded command. The dispatcher and the queue of the log share the command's bytes.
        let writes = 2 * self.body_bytes + self.wal_cache_bytes;
        // Frames of 2 MiB to two peers.
        let peers = self.appends_in_flight * 4 * MIB;
        // A read or a stream holds one value. A scan holds a page of 4 MiB and its encoding.
        let reads = self.workers * (self.disk_reads + 8 * self.scans) * MIB + self.streamed_listings * MIB;
        let answers = self.answer_bytes + self.ports * self.unsent_bytes;
        let watches = self.ports * self.workers * self.watch_bytes + self.watchers * KIB / 2;
        let tasks = (self.requests_in_flight + (self.ports - 1) * 2 * self.streams) * 4 * KIB;
        store + writes + peers + reads + answers + watches + tasks
    }
}

fn usize_of(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use vaultdb_kv::limits::{LEASES_MAX, VALUE_BYTES_MAX_MAX};

    use super::*;

    fn both_ports() -> Config {
        Config { etcd_addr: Some("localhost:2379".into()), ..Config::default() }
    }

    fn shares(config: &Config, budget_mib: usize, processors: usize) -> MemoryShares {
        MemoryShares::new(config, (budget_mib * MIB) as u64, processors).unwrap()
    }

    #[test]
    fn all_shares_fit_into_every_budget() {
        for config in [Config::default(), both_ports()] {
            for processors in [1, 2, 7, 64, 512] {
                for budget_mib in (256..4_200).chain([8 << 10, 64 << 10, 1 << 20]) {
                    let shares = shares(&config, budget_mib, processors);
                    let connections = shares.ports * shares.connections * CONNECTION_BYTES;
                    assert!(FIXED_BYTES + shares.bytes() + connections <= budget_mib * MIB, "{shares:?}");
                    // Otherwise the streams of one client could keep it from sending requests.
                    assert!(shares.connection_streams > shares.streams.min(4_095));
                }
            }
        }
    }

    #[test]
    fn a_budget_below_the_minimum_is_refused() {
        let error = MemoryShares::new(&Config::default(), (256 << 20) - 1, 2).unwrap_err().to_string();
        assert!(error.contains("255 MiB") && error.contains("at least 256 MiB"), "{error}");
    }

    #[test]
    fn much_memory_limits_nothing() {
        let ample = shares(&both_ports(), 8 << 10, 8);
        assert_eq!(
            MemoryShares {
                connections: ample.connections,
                leases: ample.leases,
                idempotency_keys: ample.idempotency_keys,
                cache_bytes: ample.cache_bytes,
                block_cache_bytes: ample.block_cache_bytes,
                ..shares(&both_ports(), 1 << 20, 8)
            },
            ample
        );
        assert_eq!((ample.workers, ample.socket_buffer_bytes), (4, None));
        assert!(ample.connections >= 25_600, "{ample:?}");
    }

    #[test]
    fn the_caches_grow_but_those_of_five_nodes_leave_half_of_a_machine() {
        for budget_mib in [2 << 10, 8 << 10, 24 << 10, 1 << 20] {
            let MemoryShares { cache_bytes, block_cache_bytes, .. } = shares(&both_ports(), budget_mib, 8);
            assert!(block_cache_bytes > budget_mib * MIB / 18);
            assert!(5 * (cache_bytes + block_cache_bytes) < budget_mib * MIB / 2);
        }
    }

    #[test]
    fn two_gib_hold_all_leases_of_a_cluster() {
        assert_eq!(shares(&both_ports(), 256, 2).leases, 131_072);
        assert!(shares(&both_ports(), 2 << 10, 2).leases >= LEASES_MAX);
    }

    #[test]
    fn threads_follow_processors_and_memory() {
        let workers = |budget_mib, processors| shares(&both_ports(), budget_mib, processors).workers;
        assert_eq!([workers(4_096, 1), workers(4_096, 16), workers(256, 16)], [1, 8, 1]);
        assert_eq!(shares(&Config { http_workers: 3, ..both_ports() }, 256, 16).workers, 3);
    }

    #[test]
    fn settings_win_and_shrink_the_other_shares() {
        let config = Config { cache_bytes: Some(512 << 20), connections_max: Some(7), ..both_ports() };
        let (set, unset) = (shares(&config, 1_024, 2), shares(&both_ports(), 1_024, 2));
        assert_eq!((set.cache_bytes, set.connections, set.is_overdrawn), (512 * MIB, 7, false));
        assert!(set.body_bytes < unset.body_bytes);
        let overdrawn = shares(&config, 256, 2);
        assert_eq!((overdrawn.cache_bytes, overdrawn.is_overdrawn), (512 * MIB, true));
    }

    #[test]
    fn the_largest_value_fits_into_the_smallest_budget() {
        let shares = shares(&Config { value_bytes_max: VALUE_BYTES_MAX_MAX as u64, ..both_ports() }, 256, 2);
        assert!(shares.body_bytes / 4 >= VALUE_BYTES_MAX_MAX && shares.pending_bytes > VALUE_BYTES_MAX_MAX);
    }
}
