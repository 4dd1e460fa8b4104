package daemon

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/control"
)

// Commands issued while no agent is running must all be applied by the next agent, even if the directory also contains
// a damaged command file.
func TestOfflineCommandsApplyAtNextStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ctx := t.Context()
	inputs := "  - file: " + filepath.Join(dir, "mail.log") + "\n"

	// Block three prefixes, and kill the agent.
	first := startAgent(t, dir, inputs)
	first.awaitRunning()
	var done control.Done
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.1.0/24"} {
		req := control.BlockRequest{Prefix: p, For: "3h"}
		if err := first.client().Post(ctx, "/v1/block", req, &done); err != nil {
			t.Fatal(err)
		}
	}
	if err := first.signalAndWait(syscall.SIGKILL); err == nil {
		t.Fatal("the agent exited cleanly, want it killed")
	}

	// Issue commands without an agent.
	stopped, err := offline.Open(dir, filepath.Join(dir, "pins"), "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()
	offlineClient := control.NewLocalClient(stopped)
	var list control.List
	if err := offlineClient.Get(ctx, "/v1/list", url.Values{}, &list); err != nil {
		t.Fatalf("GET /v1/list without an agent: %v", err)
	}
	if list.Total != 3 {
		t.Errorf("list without an agent = %+v, want the 3 blocks", list)
	}

	commands := []struct {
		path string
		req  any
	}{
		{"/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.0.1", "198.18.1.7"}, Reason: "a customer"}},
		{"/v1/block", control.BlockRequest{Prefix: "198.18.0.9"}},
		{"/v1/allow", control.BlockRequest{Prefix: "198.18.5.0/24"}},
		{"/v1/disallow", control.BlockRequest{Prefix: "198.18.5.0/24"}},
		{"/v1/block", control.BlockRequest{Prefix: "127.0.0.1"}}, // the agent rejects a block of loopback
	}
	for _, command := range commands {
		if err := offlineClient.Post(ctx, command.path, command.req, &done); err != nil {
			t.Errorf("POST %s without an agent: %v", command.path, err)
		}
	}

	// Add a truncated copy of one of the command files.
	waiting, err := offline.Orders(dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(waiting) != len(commands) {
		t.Fatalf("got %d pending commands, want %d", len(waiting), len(commands))
	}
	content, err := os.ReadFile(waiting[1].Path)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "order-1.json"), string(content[:len(content)/2]))

	// The next agent warns about the rejected command and the damaged file, and applies the rest.
	second := startAgent(t, dir, inputs)
	status := second.awaitRunning()
	wantContains(t, "warnings", strings.Join(status.Warnings, "\n"),
		`"block 127.0.0.1" (run by ann (uid 7) at `, "damaged-order-1.json")

	for addr, wantDrop := range map[string]bool{
		"198.18.0.1": false, // unblocked offline
		"198.18.0.2": true,  // blocked by the first agent
		"198.18.1.7": false, // unblocked offline, within a blocked network
		"198.18.1.8": true,  // the rest of that network
		"198.18.0.9": true,  // blocked offline
	} {
		why, err := second.why(addr)
		if err != nil {
			t.Fatalf("why %s: %v", addr, err)
		}
		if why.Decision.Drop != wantDrop {
			t.Errorf("why %s answers %q, want a drop: %t", addr, why.Words, wantDrop)
		}
	}

	// The history names the user who issued the command, and no command is left.
	why, err := second.why("198.18.0.1")
	if err != nil || len(why.History) < 2 {
		t.Fatalf("history = %+v, %v, want a block and an unblock", why.History, err)
	}
	if got := why.History[0]; got.Who != "ann (uid 7)" || got.Action != "unblock" || got.Detail != "a customer" {
		t.Errorf("newest audit record = %+v, want ann's unblock for a customer", got)
	}
	if left, err := offline.Orders(dir); err != nil || len(left) > 0 {
		t.Errorf("pending commands = %v, %v, want none", left, err)
	}
}
