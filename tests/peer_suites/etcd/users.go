// In etcd, anybody may do anything until AuthEnable. VaultDB has users only in a secure cluster, where every request needs a token.
// So until AuthEnable has succeeded, clients without a user send an admin token.

package integration

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"vaultdb/launcher"
)

var testsOfUsers = regexp.MustCompile("Auth|User|Role|InTXN")

// anonymousToken is nil while clients without a user send nothing.
var anonymousToken atomic.Pointer[string]

func needsUsers(t testutil.TB) bool {
	return testsOfUsers.MatchString(t.Name()) && !strings.HasSuffix(t.Name(), "WithoutAuth") && !testsInEtcdsPlace.MatchString(t.Name())
}

func beginWithoutAuthentication(node *launcher.Node) {
	token := node.AdminToken()
	anonymousToken.Store(&token)
}

// connect takes the place of clientv3.New.
func connect(cfg clientv3.Config) (*clientv3.Client, error) {
	if cfg.Username == "" {
		ours := []grpc.DialOption{grpc.WithPerRPCCredentials(anonymous{}), grpc.WithChainUnaryInterceptor(noticeAuthEnable)}
		cfg.DialOptions = slices.Concat(cfg.DialOptions, ours)
	}
	return clientv3.New(cfg)
}

func noticeAuthEnable(
	ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, answer, conn, options...)
	if err == nil && strings.HasSuffix(method, "/AuthEnable") {
		anonymousToken.Store(nil)
	}
	return err
}

type anonymous struct{}

func (anonymous) RequireTransportSecurity() bool { return false }

func (anonymous) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if token := anonymousToken.Load(); token != nil {
		return map[string]string{rpctypes.TokenFieldNameGRPC: *token}, nil
	}
	return nil, nil
}
