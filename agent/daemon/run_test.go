package daemon

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// The agent starts on the test's goroutine. Its periodic detection runs outside the namespace, and cannot find the port.
func TestMailboxPortsAreDetectedAtStart(t *testing.T) {
	_, resolver, _ := resolvetest.Serve(t)
	agenttest.NewNetns(t)
	imap, err := net.Listen("tcp4", ":143")
	if err != nil {
		t.Fatal(err)
	}
	defer imap.Close()

	r := &reloadableAgent{t: t, dir: t.TempDir(), resolverAddr: resolvetest.Addr(resolver).String()}
	r.writeConfig("dry_run: true\n")
	cfg := mustLoad(t, newConfigFile(r.path("mxshield.yaml"), true))

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var status control.Status
	getStatus := func() {
		defer stop()
		client := control.NewClient(r.path("sock"), 30*time.Second)
		if err := client.Get(ctx, "/v1/status", nil, &status); err != nil {
			t.Error(err)
		}
	}
	if err := serve(ctx, cfg, nil, slog.New(slog.DiscardHandler), getStatus, nil); err != nil {
		t.Fatal(err)
	}

	if got := status.Ports.Mailbox; !slices.Contains(got, 143) {
		t.Errorf("the first status has the IMAP/POP3 ports %v, want 143", got)
	}
}
