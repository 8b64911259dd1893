// This file joins the package from which Kubernetes' storage tests get their etcd, and gives them a VaultDB node instead.

package testserver

import (
	"os"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	recorders "k8s.io/apiserver/pkg/storage/testing"

	"vaultdb/launcher"
)

// RunEtcd takes only the certificates and the interval of progress reports from the configuration, which may be nil.
func RunEtcd(t testing.TB, wanted *embed.Config) *kubernetes.Client {
	if os.Getenv("TEST_STORE") == "etcd" {
		return runEmbeddedEtcd(t, wanted)
	}
	settings := launcher.Settings{}
	connection := clientv3.Config{Logger: zap.NewNop()}
	if wanted != nil && wanted.ExperimentalWatchProgressNotifyInterval != 0 {
		settings["watch_progress_interval_ms"] = wanted.ExperimentalWatchProgressNotifyInterval.String()
	}
	if wanted != nil && !wanted.ClientTLSInfo.Empty() {
		files := wanted.ClientTLSInfo
		settings.UseCertificates(t, files.CertFile, files.KeyFile, files.TrustedCAFile, "all")
		var err error
		if connection.TLS, err = files.ClientConfig(); err != nil {
			t.Fatalf("cannot read the certificates: %v", err)
		}
	}

	node := launcher.NewNode(t, "node", settings)
	node.Start()
	node.WaitFor("/readyz")

	connection.Endpoints = []string{node.URL("etcd_addr")}
	store, err := kubernetes.New(connection)
	if err != nil {
		t.Fatalf("cannot connect: %v", err)
	}
	// The tests count their reads through these.
	store.KV, store.Kubernetes = recorders.NewKVRecorder(store.KV), recorders.NewKubernetesRecorder(store.Kubernetes)
	return store
}
