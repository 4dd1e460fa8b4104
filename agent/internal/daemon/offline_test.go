package daemon

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/offline"
)

// Commands issued while no agent is running must all be applied by the next agent, even if the directory also contains
// a damaged command file.
func TestOfflineCommandsApplyAtNextStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ctx := context.Background()
	running := func() *control.Client { return control.NewClient(filepath.Join(dir, "sock"), 5*time.Second) }
	first := startAgent(t, dir, "  - file: "+filepath.Join(dir, "mail.log")+"\n")
	first.awaitStatus("up", func(*control.Status) bool { return true })
	var done control.Done
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.1.0/24"} {
		if err := running().Post(ctx, "/v1/block", control.BlockRequest{Prefix: p, For: "3h"}, &done); err != nil {
			t.Fatal(err)
		}
	}
	if err := first.signalAndWait(syscall.SIGKILL); err == nil {
		t.Fatal("the agent exited cleanly, want it killed")
	}

	a, err := offline.Open(dir, filepath.Join(dir, "pins"), "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	offlineClient := control.NewLocalClient(a)
	var l control.List
	if err := offlineClient.Get(ctx, "/v1/list", url.Values{}, &l); err != nil || l.Total != 3 {
		t.Errorf("list without an agent: %+v, %v", l, err)
	}
	for _, o := range []struct {
		path string
		req  any
	}{
		{"/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.0.1", "198.18.1.7"}, Reason: "a customer"}},
		{"/v1/block", control.BlockRequest{Prefix: "198.18.0.9"}},
		{"/v1/allow", control.BlockRequest{Prefix: "198.18.5.0/24"}},
		{"/v1/disallow", control.BlockRequest{Prefix: "198.18.5.0/24"}},
		{"/v1/block", control.BlockRequest{Prefix: "127.0.0.1"}}, // the agent rejects a block of loopback
	} {
		if err := offlineClient.Post(ctx, o.path, o.req, &done); err != nil {
			t.Errorf("%s: %v", o.path, err)
		}
	}
	waiting, err := offline.Orders(dir)
	if err != nil || len(waiting) != 5 {
		t.Fatalf("got %d pending commands, want 5: %v", len(waiting), err)
	}
	half, err := os.ReadFile(waiting[1].Path)
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "order-1.json"), half[:len(half)/2], 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}

	second := startAgent(t, dir, "  - file: "+filepath.Join(dir, "mail.log")+"\n")
	s := second.awaitStatus("up", func(*control.Status) bool { return true })
	warnings := strings.Join(s.Warnings, "\n")
	for _, want := range []string{`"block 127.0.0.1" (run by ann (uid 7) at `, "damaged-order-1.json"} {
		if !strings.Contains(warnings, want) {
			t.Errorf("status does not warn of %q:\n%s", want, warnings)
		}
	}
	for addr, drop := range map[string]bool{"198.18.0.1": false, "198.18.0.2": true, "198.18.1.7": false, "198.18.1.8": true, "198.18.0.9": true} {
		var w control.Why
		if err := running().Get(ctx, "/v1/why", url.Values{"prefix": {addr}}, &w); err != nil || w.Decision.Drop != drop {
			t.Errorf("%s: drop %v, want %v: %s, %v", addr, w.Decision.Drop, drop, w.Words, err)
		}
		if addr == "198.18.0.1" && (len(w.History) < 2 || w.History[0].Who != "ann (uid 7)" || w.History[0].Action != "unblock" || w.History[0].Detail != "a customer") {
			t.Errorf("history: %+v", w.History)
		}
	}
	if left, err := offline.Orders(dir); err != nil || len(left) > 0 {
		t.Errorf("commands are still pending: %v, %v", left, err)
	}
}
