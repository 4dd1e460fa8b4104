package daemon

import (
	"errors"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

// The helpdesk unblocks an address that an admin has blocked. The history must record the user and the ticket.
func TestHelpdeskCanUnblockButNotBlock(t *testing.T) {
	t.Parallel()
	_, resolver, _ := resolvetest.Serve(t)
	r := &reloadableAgent{t: t, dir: t.TempDir(), resolverAddr: resolver.Servers()[0].String()}
	r.start("dry_run: true\n")
	admin := control.NewClient(r.path("sock"), 30*time.Second)
	helpdesk := control.NewClient(r.path("desk.sock"), 30*time.Second)
	agenttest.Eventually(t, "the helpdesk socket is open", func() bool {
		return control.IsListening(r.path("desk.sock"))
	})
	block := control.BlockRequest{Prefix: "198.18.0.1"}
	var refused *control.Error
	if err := helpdesk.Post(t.Context(), "/v1/block", block, new(control.Done)); !errors.As(err, &refused) || refused.Status != http.StatusForbidden {
		t.Fatalf("block from the helpdesk socket: got %v, want status 403", err)
	}
	if err := admin.Post(t.Context(), "/v1/block", block, new(control.Done)); err != nil {
		t.Fatal(err)
	}
	unblock := control.UnblockRequest{Prefixes: []string{"198.18.0.1"}, Allow: "30d", Ticket: "4711", Person: "alice"}
	if err := helpdesk.Post(t.Context(), "/v1/unblock", unblock, new(control.Done)); err != nil {
		t.Fatal(err)
	}
	var w control.Why
	if err := helpdesk.Get(t.Context(), "/v1/why", url.Values{"prefix": {"198.18.0.1"}}, &w); err != nil {
		t.Fatal(err)
	}
	who := control.DescribeUser(uint32(os.Getuid())) + ` for "alice"`
	if w.Decision.Drop || len(w.History) != 3 || w.History[0].Who != who || !strings.Contains(w.History[0].Detail, "ticket 4711") {
		t.Errorf("%s; history %+v", w.Words, w.History)
	}
}
