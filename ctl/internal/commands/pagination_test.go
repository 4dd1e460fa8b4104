package commands

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// serveAgent serves a on a new control socket until the test ends.
func serveAgent(t *testing.T, a control.Agent) (socket string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "sock")
	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- control.NewServer(a, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return socket
}

// TestListPaginatesLongLists checks that a list of several pages prints every entry once, keeps its columns aligned,
// and counts the omitted entries.
func TestListPaginatesLongLists(t *testing.T) {
	defer func(was int) { entriesPerPage = was }(entriesPerPage)
	entriesPerPage = 100
	n := 2*entriesPerPage + 3
	d := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	for i := range n {
		e := block.Entry{
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Until:  fixedNow.Add(time.Hour),
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32),
		}
		if _, err := d.table.Apply(e, fixedNow); err != nil {
			t.Fatal(err)
		}
	}
	socket := serveAgent(t, d)
	ctl := func(args ...string) string {
		t.Helper()
		var stdout, stderr bytes.Buffer
		if code := run(t.Context(), append([]string{"mxshieldctl", "--socket", socket}, args...), &stdout, &stderr); code != exitOK {
			t.Fatalf("%q: exit %d: %s", args, code, stderr.String())
		}
		return stdout.String()
	}
	for _, args := range [][]string{{"list", "--limit", "0"}, {"list", "--limit", "0", "--sort", "prefix"}, {"export"}} {
		lines := strings.Split(strings.TrimSuffix(ctl(args...), "\n"), "\n")
		if args[0] == "list" {
			if at := strings.Index(lines[0], "CAUSE"); strings.Index(lines[n], "manual") != at {
				t.Errorf("%q: the last row is misaligned: %q", args, lines[n])
			}
			lines = lines[1:]
		}
		slices.Sort(lines)
		lines = slices.Compact(lines)
		if len(lines) != n {
			t.Errorf("%q: %d distinct rows, want %d", args, len(lines), n)
		}
	}
	if out := ctl("list", "--limit", fmt.Sprint(entriesPerPage+1)); strings.Count(out, "manual") != entriesPerPage+1 || !strings.HasSuffix(out, fmt.Sprintf("\n%d more not shown; use --limit 0 to list all\n", entriesPerPage+2)) {
		t.Errorf("want %d rows, got: ...%s", entriesPerPage+1, out[len(out)-200:])
	}
	for limit, leftOut := range map[int]int{0: 0, n: 0, 7: n - 7, entriesPerPage: entriesPerPage + 3} {
		for _, sort := range []string{"since", "drops"} {
			var l control.List
			text := ctl("list", "-o", "json", "--sort", sort, "--limit", fmt.Sprint(limit))
			if err := json.Unmarshal([]byte(text), &l); err != nil || l.Total != n || len(l.Entries) != n-leftOut || l.LeftOut != leftOut || l.Next != "" {
				t.Errorf("limit %d by %s: %d entries of %d, %d left out, next %q, %v", limit, sort, len(l.Entries), l.Total, l.LeftOut, l.Next, err)
			}
			var whole bytes.Buffer
			e := json.NewEncoder(&whole)
			e.SetIndent("", "  ")
			if err := e.Encode(l); err != nil || whole.String() != text {
				t.Errorf("limit %d by %s: paginated JSON differs from a single encoding: %v", limit, sort, err)
			}
		}
	}
}
