package integration

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"google.golang.org/grpc"

	"vaultdb/launcher"
)

type member struct {
	// The tests, and etcd's function that creates their clients, use these fields.
	config.ServerConfig
	ClientTLSInfo            *transport.TLSInfo
	DialOptions              []grpc.DialOption
	grpcURL                  string
	clientMaxCallSendMsgSize int
	clientMaxCallRecvMsgSize int
	// Tests ask the server inside a member for its id. Here that is the member itself.
	s *member

	t    testutil.TB
	node *launcher.Node
	id   types.ID
	// Empty if clients connect to the node directly.
	bridgeAddress string
	bridge        *bridge
	// The ids of the faults that cut this member off from others, by their names. The empty name stands for all.
	cuts map[string]uint64
}

func newMember(t testutil.TB, name string, cfg *ClusterConfig, settings launcher.Settings) *member {
	m := &member{t: t, node: launcher.NewNode(t, name, settings), cuts: map[string]uint64{}}
	m.s, m.Name, m.Logger, m.ClientTLSInfo = m, name, memberLogger(t, name), cfg.ClientTLS
	m.PeerURLs = types.MustNewURLs([]string{m.node.URL("raddr")})
	m.ElectionTicks, m.TickMs = electionTicks, uint(tickDuration.Milliseconds())
	m.clientMaxCallSendMsgSize, m.clientMaxCallRecvMsgSize = cfg.ClientMaxCallSendMsgSize, cfg.ClientMaxCallRecvMsgSize
	m.grpcURL = m.node.URL("etcd_addr")
	if cfg.UseBridge || needsUsers(t) {
		m.bridgeAddress = launcher.NewAddress()
		m.grpcURL = "http://" + m.bridgeAddress
	}
	return m
}

func (m *member) ID() types.ID                   { return m.id }
func (m *member) GRPCURL() string                { return m.grpcURL }
func (m *member) Bridge() *bridge                { return m.bridge }
func (m *member) StopNotify() <-chan struct{}    { return m.node.Exited }
func (m *member) ElectionTimeout() time.Duration { return time.Duration(electionTicks) * tickDuration }
func (m *member) WaitOK(testutil.TB)             { m.node.WaitFor("/readyz") }
func (m *member) WaitStarted(testutil.TB)        { m.node.WaitFor("/livez") }
func (m *member) Terminate(t testutil.TB)        { m.Stop(t) }

func (m *member) ReadyNotify() <-chan struct{} {
	m.WaitOK(m.t)
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (m *member) Launch() error {
	m.node.Start()
	m.waitUntilServing("/readyz")
	return nil
}

// Restart does not wait for a leader, because the other members may be down.
func (m *member) Restart(testutil.TB) error {
	m.node.Start()
	m.waitUntilServing("/livez")
	return nil
}

func (m *member) Stop(testutil.TB) {
	if m.bridge != nil {
		m.bridge.Close()
	}
	m.node.Kill()
}

// The bridge comes last, because it ends at the first connection that it cannot pass on.
func (m *member) waitUntilServing(probe string) {
	m.node.WaitFor(probe)
	m.id = types.ID(m.status().Header.MemberID)
	if m.bridgeAddress == "" {
		return
	}
	listener, err := net.Listen("tcp", m.bridgeAddress)
	if err == nil {
		m.bridge, err = newBridge(m, listener)
	}
	if err != nil {
		m.t.Fatalf("cannot open the bridge: %v", err)
	}
}

// Dial connects the bridge to the node. Tests of users speak plain text, so it adds the TLS of a secure node.
func (m *member) Dial() (net.Conn, error) {
	if m.node.IsSecure() {
		return tls.Dial("tcp", m.node.Settings["etcd_addr"], &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	}
	return net.Dial("tcp", m.node.Settings["etcd_addr"])
}

type nodeStatus struct {
	Header struct {
		MemberID uint64 `json:"member_id,string"`
	}
	Leader uint64 `json:",string"`
}

func (m *member) status() (answer nodeStatus) {
	launcher.Eventually(m.t, func() error {
		text, err := m.node.Request("POST", "etcd_addr", "/v3/maintenance/status", struct{}{})
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &answer)
	})
	return answer
}

// Metric returns the value of the first series that has the name and the labels, or nothing.
func (m *member) Metric(name string, labels ...string) (string, error) {
	text, err := m.node.Request("GET", "etcd_addr", "/metrics", nil)
	for line := range strings.Lines(string(text)) {
		isMissing := func(label string) bool { return !strings.Contains(line, label) }
		if strings.HasPrefix(line, name) && !slices.ContainsFunc(labels, isMissing) {
			return strings.Fields(line)[1], err
		}
	}
	return "", err
}

func (m *member) Pause()  { m.cut("") }
func (m *member) Resume() { m.mend("") }

func (m *member) InjectPartition(_ testutil.TB, others ...*member) {
	for _, other := range others {
		m.cut(other.Name)
	}
}

func (m *member) RecoverPartition(_ testutil.TB, others ...*member) {
	for _, other := range others {
		m.mend(other.Name)
	}
}

func (m *member) cut(peer string) {
	fault := map[string]string{"kind": "peer_drop", "duration": "10m"}
	if peer != "" {
		fault["peer"] = peer
	}
	var created struct{ ID uint64 }
	text, err := m.node.Request("POST", "haddr", "/v1/faults", fault)
	if err == nil {
		err = json.Unmarshal(text, &created)
	}
	if err != nil {
		m.t.Fatalf("cannot cut %s off: %v", m.Name, err)
	}
	m.cuts[peer] = created.ID
}

func (m *member) mend(peer string) {
	if _, err := m.node.Request("DELETE", "haddr", fmt.Sprint("/v1/faults/", m.cuts[peer]), nil); err != nil {
		m.t.Fatalf("cannot reconnect %s: %v", m.Name, err)
	}
}
