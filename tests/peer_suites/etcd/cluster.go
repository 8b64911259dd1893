// The files of this folder join etcd's package "integration". They replace its types cluster and member, which run etcd inside the
// test, by types that have the same methods and run VaultDB nodes.

package integration

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"

	"vaultdb/launcher"
)

// These tests need what only a node in etcd's place has. The others need faults, which such a node has no port for.
var testsInEtcdsPlace = regexp.MustCompile("^Test(Member(Add|Update|Promote)|KVPutError|V3AuthTokenWithDisable|V3LargeRequests)")

type cluster struct {
	Members []*member

	t        testutil.TB
	cfg      *ClusterConfig
	settings launcher.Settings
}

func NewClusterByConfig(t testutil.TB, cfg *ClusterConfig) *cluster {
	c := &cluster{t: t, cfg: cfg, settings: settingsFor(t, cfg)}
	for range cfg.Size {
		c.appendMember()
	}
	for _, m := range c.Members {
		if testsInEtcdsPlace.MatchString(t.Name()) {
			m.node.EtcdFlags = c.etcdFlags("new")
		} else if cfg.Size > 1 {
			m.node.Settings["bootstrap_expect"], m.node.Settings["peers"] = fmt.Sprint(cfg.Size), httpAddresses(c.Members)
		}
	}
	return c
}

func (c *cluster) etcdFlags(state string) []string {
	var members []string
	for _, m := range c.Members {
		members = append(members, m.Name+"="+m.node.URL("raddr"))
	}
	return []string{
		"--initial-cluster", strings.Join(members, ","), "--initial-cluster-state", state,
		"--quota-backend-bytes", fmt.Sprint(c.cfg.QuotaBackendBytes), "--max-request-bytes", fmt.Sprint(c.cfg.MaxRequestBytes),
	}
}

func settingsFor(t testutil.TB, cfg *ClusterConfig) launcher.Settings {
	// Some tests set the interval in a global variable of etcd's server.
	settings := launcher.Settings{"enable_fault_injection": "true", "watch_progress_interval_ms": v3rpc.GetProgressReportInterval().String()}
	if cfg.WatchProgressNotifyInterval != 0 {
		settings["watch_progress_interval_ms"] = cfg.WatchProgressNotifyInterval.String()
	}
	for name, value := range map[string]uint64{
		"value_bytes_max":          uint64(cfg.MaxRequestBytes),
		"snapshot_logs_since_last": cfg.SnapshotCount,
		"snapshot_logs_to_keep":    cfg.SnapshotCatchUpEntries,
	} {
		if value != 0 {
			settings[name] = fmt.Sprint(value)
		}
	}
	if files := cfg.ClientTLS; files != nil {
		settings.UseCertificates(t, files.CertFile, files.KeyFile, files.TrustedCAFile, "admin")
	} else if needsUsers(t) {
		settings.Secure(t)
	}
	return settings
}

func httpAddresses(members []*member) string {
	var addresses []string
	for _, m := range members {
		addresses = append(addresses, m.node.Settings["haddr"])
	}
	return strings.Join(addresses, ",")
}

func (c *cluster) appendMember() *member {
	m := newMember(c.t, fmt.Sprint("m", len(c.Members)), c.cfg, c.settings)
	c.Members = append(c.Members, m)
	return m
}

func (c *cluster) Launch(t testutil.TB) {
	for _, m := range c.Members {
		m.node.Start()
	}
	for _, m := range c.Members {
		m.waitUntilServing("/readyz")
	}
	c.waitUntilAllAreListed()
	if needsUsers(t) {
		beginWithoutAuthentication(c.Members[0].node)
	}
}

// A member publishes its client URL after it has joined.
func (c *cluster) waitUntilAllAreListed() {
	for _, m := range c.Members {
		launcher.Eventually(c.t, func() error {
			list, err := m.node.Request("POST", "etcd_addr", "/v3/cluster/member/list", struct{}{})
			for _, other := range c.Members {
				if !strings.Contains(string(list), other.node.URL("etcd_addr")) {
					return fmt.Errorf("%s does not list %s: %s %v", m.Name, other.Name, list, err)
				}
			}
			return nil
		})
	}
}

func (c *cluster) Terminate(t testutil.TB) {
	for _, m := range c.Members {
		m.Terminate(t)
	}
}

func (c *cluster) WaitLeader(t testutil.TB) int { return c.waitLeader(t, c.Members) }

// waitLeader returns the position of the member that all the running ones follow.
func (c *cluster) waitLeader(t testutil.TB, members []*member) (position int) {
	launcher.Eventually(t, func() error {
		leaders := leadersOf(members)
		isLeader := func(m *member) bool { return m.node.IsRunning() && slices.Equal(leaders, []uint64{uint64(m.ID())}) }
		position = slices.IndexFunc(members, isLeader)
		if position < 0 {
			return fmt.Errorf("the members follow %x", leaders)
		}
		_, err := members[position].node.Request("GET", "etcd_addr", "/readyz/linearizable_read", nil)
		return err
	})
	return position
}

func (c *cluster) WaitNoLeader() { c.waitNoLeader(c.Members) }

func (c *cluster) waitNoLeader(members []*member) {
	launcher.Eventually(c.t, func() error {
		if leaders := leadersOf(members); !slices.Equal(leaders, []uint64{0}) {
			return fmt.Errorf("the members follow %x", leaders)
		}
		return nil
	})
}

// leadersOf has one element if the running members agree. 0 stands for no leader.
func leadersOf(members []*member) (leaders []uint64) {
	for _, m := range members {
		if m.node.IsRunning() {
			leaders = append(leaders, m.status().Leader)
		}
	}
	return slices.Compact(leaders)
}

func checkLeaderTransition(m *member, former uint64) (leader uint64) {
	launcher.Eventually(m.t, func() error {
		if leader = m.status().Leader; leader == 0 || leader == former {
			return fmt.Errorf("%s follows %x", m.Name, leader)
		}
		return nil
	})
	return leader
}

func (c *cluster) AddAndLaunchLearnerMember(testutil.TB) {
	join := httpAddresses(c.Members)
	m := c.appendMember()
	m.node.Settings["join"], m.node.Settings["learner"] = join, "true"
	m.Launch()
	c.waitUntilAllAreListed()
}

func (c *cluster) MustNewMember(_ testutil.TB, added *clientv3.MemberAddResponse) *member {
	m := c.appendMember()
	m.node.Settings["raddr"] = strings.TrimPrefix(added.Member.PeerURLs[0], "http://")
	m.node.EtcdFlags = c.etcdFlags("existing")
	return m
}

// clusterMustProgress requires that every member sees a write through the first one.
func clusterMustProgress(t *testing.T, members []*member) {
	for _, m := range members {
		client, err := NewClientV3(m)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		launcher.Eventually(t, func() error {
			limited, cancel := context.WithTimeout(t.Context(), RequestWaitTimeout)
			defer cancel()
			if m == members[0] {
				_, err := client.Put(limited, "progress", "made")
				return err
			}
			found, err := client.Get(limited, "progress", clientv3.WithSerializable())
			if err == nil && found.Count == 0 {
				return fmt.Errorf("%s lacks the write", m.Name)
			}
			return err
		})
	}
}

// OneEventPerMessage serves a test that counts messages, although a store may send several events in one.
func OneEventPerMessage(messages clientv3.WatchChan) clientv3.WatchChan {
	single := make(chan clientv3.WatchResponse)
	go func() {
		defer close(single)
		for message := range messages {
			for events := range slices.Chunk(message.Events, 1) {
				single <- clientv3.WatchResponse{Header: message.Header, Events: events}
			}
		}
	}()
	return single
}

// receiveRevisions joins the messages that bring these revisions, each of which must have one event.
// A follower sends the events of a snapshot at once, and those of the log behind it as it applies them.
func receiveRevisions(stream pb.Watch_WatchClient, first, last int64) (*pb.WatchResponse, error) {
	joined := &pb.WatchResponse{}
	for next := first; next <= last; {
		message, err := stream.Recv()
		if err != nil {
			return nil, err
		}
		for _, event := range message.Events {
			if event.Kv.ModRevision != next {
				return nil, fmt.Errorf("expected revision %d, got %v", next, event)
			}
			next++
		}
		joined.Events = append(joined.Events, message.Events...)
	}
	return joined, nil
}
