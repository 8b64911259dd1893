// Package launcher starts VaultDB nodes for the tests of other projects.
//
// Each test runs in network and process namespaces of its own. So every port is free, and no node outlives the test.
package launcher

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

const (
	waitMax      = time.Minute
	pollInterval = 20 * time.Millisecond
	// The ports stay below those that the kernel gives to outgoing connections.
	firstPort = 20000
)

var portsTaken atomic.Int32

// The client does not check certificates, because tests replace them with expired ones. It keeps no connection, which etcd's
// tests would report as a leaked goroutine.
var client = http.Client{
	Timeout:   10 * time.Second,
	Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
}

// Test is what the launcher needs of testing.TB, which etcd's tests do not always have.
type Test interface {
	Cleanup(func())
	Fatalf(format string, arguments ...any)
	TempDir() string
}

// Settings have the names of docs/reference/settings.md.
type Settings map[string]string

// Secure adds a new cluster secret.
func (s Settings) Secure(t Test) {
	secret := make([]byte, 32)
	rand.Read(secret)
	s["cluster_secret_file"] = filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(s["cluster_secret_file"], []byte(base64.StdEncoding.EncodeToString(secret)), 0o600); err != nil {
		t.Fatalf("cannot write the cluster secret: %v", err)
	}
}

// UseCertificates makes a node show this certificate, and accept those of the same authority.
func (s Settings) UseCertificates(t Test, certificate, key, authority, grants string) {
	s.Secure(t)
	s["tls_cert"], s["tls_key"], s["tls_ca"] = certificate, key, authority
	s["tls_client_ca"], s["client_cert_grants"] = authority, grants
}

// Node is one process, which can be killed and started again with the same data and addresses.
type Node struct {
	Settings Settings
	// With flags of etcd, the node runs in etcd's place.
	EtcdFlags []string
	// Exited is closed when the process has ended.
	Exited chan struct{}

	t       Test
	process *os.Process
	killed  atomic.Bool
	token   string
}

// NewAddress returns an address that no other node has.
func NewAddress() string {
	return fmt.Sprintf("127.0.0.1:%d", firstPort+portsTaken.Add(1))
}

// NewNode prepares a node, which is killed at the end of the test.
func NewNode(t Test, name string, settings Settings) *Node {
	n := &Node{t: t, Settings: Settings{
		"id":        name,
		"data_dir":  filepath.Join(t.TempDir(), name),
		"haddr":     NewAddress(),
		"raddr":     NewAddress(),
		"etcd_addr": NewAddress(),
		// The data is in memory.
		"ballast_bytes":          "0",
		"exit_code_when_removed": "0",
	}}
	for name, value := range settings {
		n.Settings[name] = value
	}
	t.Cleanup(n.Kill)
	return n
}

func (n *Node) IsSecure() bool { return n.Settings["cluster_secret_file"] != "" }

// URL returns that of the port "haddr", "raddr" or "etcd_addr".
func (n *Node) URL(port string) string {
	if n.IsSecure() {
		return "https://" + n.Settings[port]
	}
	return "http://" + n.Settings[port]
}

// Start does not wait for the node. If it later fails, the file "crashed" tells the runner, even if the test passes or hangs.
func (n *Node) Start() {
	logs := os.Getenv("TEST_LOGS")
	log, err := os.OpenFile(filepath.Join(logs, n.Settings["id"]+".log"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		n.t.Fatalf("cannot open the node's log: %v", err)
	}
	defer log.Close()
	command := exec.Command(os.Getenv("TEST_VAULTDB"))
	if n.EtcdFlags != nil {
		client, peer := n.URL("etcd_addr"), n.URL("raddr")
		command.Args = append(command.Args, "etcd", "--name", n.Settings["id"], "--data-dir", n.Settings["data_dir"],
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer)
		command.Args = append(command.Args, n.EtcdFlags...)
	}
	command.Stdout, command.Stderr = log, log
	for name, value := range n.Settings {
		command.Env = append(command.Env, "VAULTDB_"+strings.ToUpper(name)+"="+value)
	}
	if err := command.Start(); err != nil {
		n.t.Fatalf("cannot start the node: %v", err)
	}
	n.killed.Store(false)
	n.process, n.Exited = command.Process, make(chan struct{})
	go func() {
		defer close(n.Exited)
		if err := command.Wait(); err != nil && !n.killed.Load() {
			os.WriteFile(filepath.Join(logs, "crashed"), fmt.Appendf(nil, "%s: %v\n", n.Settings["id"], err), 0o644)
		}
	}()
}

func (n *Node) IsRunning() bool {
	select {
	case <-n.Exited:
		return false
	default:
		return n.process != nil
	}
}

func (n *Node) Kill() {
	if n.IsRunning() {
		n.killed.Store(true)
		n.process.Kill()
		<-n.Exited
	}
}

// WaitFor waits until a probe of the etcd port succeeds: "/livez" or "/readyz".
func (n *Node) WaitFor(probe string) {
	Eventually(n.t, func() error {
		if !n.IsRunning() {
			n.t.Fatalf("%s has exited", n.Settings["id"])
		}
		_, err := send("GET", n.URL("etcd_addr")+probe, "", nil)
		return err
	})
}

// AdminToken needs a secure node that has been ready.
func (n *Node) AdminToken() string {
	if n.token == "" {
		output, err := exec.Command(os.Getenv("TEST_VAULTDB"), "token", "admin", n.Settings["data_dir"]).Output()
		if err != nil {
			n.t.Fatalf("cannot make an admin token: %v", err)
		}
		n.token = strings.TrimSpace(string(output))
	}
	return n.token
}

// Request sends a body as JSON, as an admin, and returns the answer.
func (n *Node) Request(method, port, path string, body any) ([]byte, error) {
	token := ""
	if n.IsSecure() {
		token = n.AdminToken()
	}
	return send(method, n.URL(port)+path, token, body)
}

func send(method, url, token string, body any) ([]byte, error) {
	var content bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&content).Encode(body); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequest(method, url, &content)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s: %s", method, url, response.Status, answer)
	}
	return answer, err
}

// Eventually repeats an attempt until it succeeds, and fails the test if that takes too long.
func Eventually(t Test, attempt func() error) {
	for deadline := time.Now().Add(waitMax); ; time.Sleep(pollInterval) {
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("still after %v: %v", waitMax, err)
		}
	}
}
