package commands

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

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
