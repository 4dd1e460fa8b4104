package commands

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// mustRun runs each command line on the host.
func (h transferHost) mustRun(t *testing.T, lines ...string) {
	t.Helper()
	for _, line := range lines {
		mustRunCtl(t, append([]string{"--socket", h.socket}, strings.Fields(line)...)...)
	}
}

// isBlockedAfter reports whether the host will block a client after the duration d.
func (h transferHost) isBlockedAfter(client string, d time.Duration) bool {
	addr := netip.MustParseAddr(client)
	return h.Table.Decide(netip.PrefixFrom(addr, addr.BitLen()), time.Now().Add(d)).Drop
}

func TestOverriddenBlockReturnsAfterImport(t *testing.T) {
	for name, tt := range map[string]struct {
		client string
		lines  []string
	}{
		"address": {"198.18.5.7", []string{"block --for forever 198.18.5.7", "allow add --for 1h 198.18.5.7"}},
		"network": {"2001:db8:5::7", []string{
			"block --yes --for forever 2001:db8:5::/48", "allow add --for 1h 2001:db8:5::/48",
		}},
		"behind NAT64": {"64:ff9b::198.18.5.7", []string{
			"block --for forever 64:ff9b::198.18.5.7", "allow add --for 1h 198.18.5.7",
		}},
		"inside an exception": {"198.18.5.7", []string{
			"block --yes 198.18.5.0/24", "unblock 198.18.5.0/28",
			"block --yes --for forever 198.18.5.7", "allow add --for 1h 198.18.5.7",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := newTransferHost(t), newTransferHost(t)
			from.mustRun(t, tt.lines...)
			text := from.export(t)
			wantContains(t, "export", text, `"overridden":true`)

			for range 2 { // a repeated import changes nothing
				result := to.importText(t, text)

				wantContains(t, "import", result.stdout, fmt.Sprint(len(tt.lines), " prefixes imported"))
				if to.isBlockedAfter(tt.client, 0) {
					t.Error("the client is blocked while its allowlist entry lasts")
				}
				if !to.isBlockedAfter(tt.client, 2*time.Hour) {
					t.Error("the client is not blocked after its allowlist entry has expired")
				}
			}
		})
	}
}

// The host imports its own export, in which the allowlist entry conflicts with the operator's permanent block.
func TestOverriddenBlockNeverOverridesExistingAllow(t *testing.T) {
	host := newTransferHost(t)
	host.mustRun(t, "block --for forever 198.18.5.7", "allow add --for 1h 198.18.5.7")

	host.importText(t, host.export(t))

	if host.isBlockedAfter("198.18.5.7", 0) {
		t.Error("the client is blocked while its allowlist entry lasts")
	}
}

func TestBlockInEffectReplacesOverriddenBlock(t *testing.T) {
	host := newTransferHost(t)

	result := host.importText(t, `{"kind":"allow","prefix":"198.18.5.7/32"}
		{"kind":"block","prefix":"198.18.5.7/32","overridden":true}
		{"kind":"block","prefix":"198.18.5.7/32","scope":"mx"}`)

	wantContains(t, "import", result.stdout, "2 prefixes imported, 1 skipped (in conflict)")
	if got := host.Table.Decide(netip.MustParsePrefix("198.18.5.7/32"), time.Now()).Scope; got != block.ScopeMX {
		t.Errorf("the closed ports are %s, want mx", got)
	}
}

// The new host may lack an exemption of the old one, so only an operator's block is exported from under it.
func TestExportOfBlocksUnderExemptionsOfHost(t *testing.T) {
	host := newTransferHost(t)
	host.mustRun(t, "block 198.18.1.1 198.18.2.1 198.18.1.3", "unblock 198.18.1.3")
	host.importText(t, blockLine("198.18.3.1/32", "manual", "all", time.Hour)+
		blockLine("198.18.1.2/32", "dictionary", "mx", time.Hour)+
		blockLine("198.18.3.2/32", "dictionary", "mx", time.Hour))
	err := host.Table.SetNever([]block.Never{
		{Prefix: netip.MustParsePrefix("198.18.1.0/24"), Rule: "allowlist entry in the config", Config: true},
		{Prefix: netip.MustParsePrefix("198.18.2.0/24"), Rule: "own address"},
		{Prefix: netip.MustParsePrefix("198.18.3.0/24"), Rule: "spf:example.org", Sender: true},
	}, time.Now())
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, e := range parseExport(t, host.export(t)) {
		got = append(got, fmt.Sprint(e.Prefix, " ", e.Overridden))
	}

	if want := []string{"198.18.1.1/32 true", "198.18.3.1/32 true"}; !slices.Equal(got, want) {
		t.Errorf("export has %q, want %q", got, want)
	}
}

func TestLongGracePeriodSurvivesImport(t *testing.T) {
	from, to := newTransferHost(t), newTransferHost(t)
	from.mustRun(t, "unblock --hold 7d 198.18.5.7", "unblock 198.18.5.8")

	wantContains(t, "import", to.importText(t, from.export(t)).stdout, "1 prefix imported")

	if err := to.Table.CheckExemption(netip.MustParsePrefix("198.18.5.7/32"), time.Now().AddDate(0, 0, 6)); err == nil {
		t.Error("the client can be blocked automatically during its grace period")
	}
}
