package daemon

import (
	"errors"
	"net/http"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// The helpdesk unblocks an address that an admin has blocked. The history must record the user and the ticket.
func TestHelpdeskCanUnblockButNotBlock(t *testing.T) {
	t.Parallel()
	agent := startReloadableAgent(t, "dry_run: true\n")

	admin := control.NewClient(agent.path("sock"), 30*time.Second)
	helpdesk := control.NewClient(agent.path("desk.sock"), 30*time.Second)
	agenttest.Eventually(t, "the helpdesk socket is open", func() bool {
		return control.IsListening(agent.path("desk.sock"))
	})

	// Only the admin can block.
	block := control.BlockRequest{Prefix: "198.18.0.1"}
	err := helpdesk.Post(t.Context(), "/v1/block", block, new(control.Done))
	if rejection, ok := errors.AsType[*control.Error](err); !ok || rejection.Status != http.StatusForbidden {
		t.Fatalf("block from the helpdesk socket: got %v, want status 403", err)
	}
	if err := admin.Post(t.Context(), "/v1/block", block, new(control.Done)); err != nil {
		t.Fatal(err)
	}

	// The helpdesk unblocks the address, and allowlists it for 30 days.
	unblock := control.UnblockRequest{Prefixes: []string{"198.18.0.1"}, Allow: "30d", Ticket: "4711", Person: "alice"}
	if err := helpdesk.Post(t.Context(), "/v1/unblock", unblock, new(control.Done)); err != nil {
		t.Fatal(err)
	}

	var why control.Why
	if err := helpdesk.Get(t.Context(), "/v1/why", url.Values{"prefix": {"198.18.0.1"}}, &why); err != nil {
		t.Fatal(err)
	}
	who := control.DescribeUser(uint32(os.Getuid())) + ` for "alice"`
	if why.Decision.Drop {
		t.Errorf("after the unblock, why answers %q, want no block", why.Words)
	}
	if len(why.History) != 3 {
		t.Fatalf("history = %+v, want 3 records: the block, the unblock and the allowlist entry", why.History)
	}
	if got := why.History[0].Who; got != who {
		t.Errorf("the newest record is by %s, want %s", got, who)
	}
	wantContains(t, "detail of the newest record", why.History[0].Detail, "ticket 4711")
}
