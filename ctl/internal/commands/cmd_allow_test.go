package commands

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// TestPrintAllowsListsManualEntriesFirst also checks that the providers that ship with mxshield are summarized in one
// line unless --all is given.
func TestPrintAllowsListsManualEntriesFirst(t *testing.T) {
	status := control.Status{
		Node: "mx1",
		Now:  fixedNow,
		Senders: []control.Sender{
			{Rule: "spf:big.example", Preset: true},
			{Rule: "spf:large.example", Preset: true},
			{Rule: "spf:config.example"},
			{Rule: "host:hand.example", By: "alice"},
		},
	}
	loopback := block.Never{Prefix: netip.MustParsePrefix("127.0.0.0/8"), Rule: "loopback"}
	configured := block.Never{Prefix: netip.MustParsePrefix("192.0.2.0/24"), Config: true}

	for _, tt := range []struct {
		all      bool
		networks []block.Never
		want     []string // the first word of each line below the header
	}{
		{
			all:      false,
			networks: []block.Never{configured},
			want: []string{
				"host:hand.example", "spf:config.example", "192.0.2.0/24",
				"2", // the summary starts with the number of providers
			},
		},
		{
			all:      true,
			networks: []block.Never{loopback, configured},
			want: []string{
				"host:hand.example", "spf:config.example", "192.0.2.0/24",
				"spf:big.example", "spf:large.example", "127.0.0.0/8",
			},
		},
	} {
		var out bytes.Buffer
		printAllows(newTerminal(&out, &out), &status, nil, tt.networks, tt.all)

		_, rows, _ := strings.Cut(out.String(), "\n")
		var got []string
		for row := range strings.Lines(rows) {
			got = append(got, strings.Fields(row)[0])
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("with --all=%t, the lines begin with %q, want %q; output:\n%s", tt.all, got, tt.want, &out)
		}
	}
}

func TestAllowListShowsNamesWithoutAgent(t *testing.T) {
	host := newTransferHost(t)
	order := control.Order{Kind: block.Allow, Name: "domain:partner.example", Reason: "ticket 7", Imported: true}
	if _, err := host.Server.Orders("ann", []control.Order{order}); err != nil {
		t.Fatal(err)
	}
	host.Commit(t)

	dir := t.TempDir()
	state, err := os.ReadFile(host.Config.StatePath)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "state.db"), state, 0o600); err != nil {
		t.Fatal(err)
	}

	got := mustRunCtl(t, "--socket", dir+"/sock", "--state-dir", dir, "--pins", dir+"/pins", "allow", "list")
	for _, want := range []string{"domain:partner.example", "ann", host.Table.Origin(), "ticket 7"} {
		if !strings.Contains(got, want) {
			t.Errorf("allow list printed:\n%s\nwant %q in it", got, want)
		}
	}
}

func TestSPFEntryShowsItsIPv4Addresses(t *testing.T) {
	entry := control.Sender{Rule: "spf:partner.example", Ranges: 4}
	for _, p := range []string{"198.18.0.0/16", "198.18.1.0/24", "198.19.0.7/32", "2001:db8::/32"} {
		entry.Prefixes = append(entry.Prefixes, netip.MustParsePrefix(p))
	}

	const want = "4 ranges resolved, with 65537 IPv4 addresses"
	if got := formatNameAllowState(&entry); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAllowListOmitsOnlyEntriesThatCannotApply(t *testing.T) {
	agent := newFakeAgent()
	add := func(node, prefix string, seq uint64, age time.Duration, until time.Time) {
		t.Helper()
		entry := block.Entry{
			Prefix: netip.MustParsePrefix(prefix), Kind: block.Allow, Cause: block.Manual, Until: until,
			Origin: node, Epoch: 1, Seq: seq, Stamp: block.StampAt(fixedNow.Add(-age)), Since: fixedNow.Add(-age),
		}
		if _, err := agent.table.Merge(entry, fixedNow); err != nil {
			t.Fatal(err)
		}
	}
	var forever time.Time
	add("mx2", "198.18.1.0/24", 1, 4*time.Hour, forever)
	add("mx3", "198.18.1.0/24", 1, 3*time.Hour, forever)
	add("mx2", "198.18.2.0/24", 2, 2*time.Hour, forever) // applies again when the next one ends
	add("mx3", "198.18.2.0/24", 2, time.Hour, fixedNow.Add(50*365*24*time.Hour))

	output := runCommandLine(t, serveAgent(t, agent), "allow list").stdout
	for prefix, want := range map[string]int{"198.18.1.0/24": 1, "198.18.2.0/24": 2} {
		if got := strings.Count(output, prefix); got != want {
			t.Errorf("%s has %d rows, want %d:\n%s", prefix, got, want, output)
		}
	}
}
