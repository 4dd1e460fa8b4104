package commands

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// A transferHost is a real agent without a packet filter, at one end of an export and an import.
type transferHost struct {
	*agenttest.Agent
	socket string
}

// transferList is the ID of a DNSBL that the mail server of each transferHost uses.
const transferList = 7

func newTransferHost(t *testing.T) transferHost {
	agent := agenttest.New(t)
	agent.Table.SetRejectingLists([]uint16{transferList}, time.Now())
	return transferHost{agent, serveAgent(t, agent.Server)}
}

func (h transferHost) export(t *testing.T) string {
	t.Helper()
	return mustRunCtl(t, "--socket", h.socket, "export")
}

func (h transferHost) importText(t *testing.T, text string) runResult {
	t.Helper()
	return runCtl(t, "--socket", h.socket, "import", writeExport(t, text))
}

// parseExport returns the lines of an export in a fixed order.
func parseExport(t *testing.T, text string) (entries []exportedEntry) {
	t.Helper()
	for line := range strings.Lines(text) {
		var e exportedEntry
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatal(err)
		}
		entries = append(entries, e)
	}

	key := func(e exportedEntry) string { return fmt.Sprint(e.Kind, e.Prefix, e.Name, e.Cause, e.List) }
	slices.SortFunc(entries, func(a, b exportedEntry) int { return strings.Compare(key(a), key(b)) })
	return entries
}

// nestedPrefixes returns few enough prefixes that random entries often contain each other.
func nestedPrefixes() (list []netip.Prefix) {
	for network := range 3 {
		for _, form := range []string{
			"198.18.%d.0/24", "198.18.%d.0/28", "198.18.%d.1/32", "198.18.%d.2/32", "198.18.%d.200/32",
			"2001:db8:%d::/48", "2001:db8:%d::/64", "2001:db8:%d:1::/64",
		} {
			list = append(list, netip.MustParsePrefix(fmt.Sprintf(form, network+1)))
		}
	}
	return list
}

// fillRandomly gives the host a random history of the last hour. The table rejects some of the changes.
func (h transferHost) fillRandomly(t *testing.T, random *rand.Rand) {
	prefixes := nestedPrefixes()
	causes := []block.Cause{block.Dictionary, block.AuthBrute, block.Trap, block.RelayProbe}
	manualKinds := []block.Kind{block.Block, block.Block, block.Block, block.Allow, block.Clear, block.Disallow}
	authors := []string{"alice", "bob (uid 1001)"}
	reasons := []string{"", "ticket 7", "Müller & Co\tand\u202emore"}

	const steps = 40
	previous := prefixes[0]
	for step := range steps {
		at := time.Now().Add(time.Duration(step-steps) * time.Minute)
		e := block.Entry{
			Kind:   block.Block,
			Prefix: prefixes[random.IntN(len(prefixes))],
			Until:  at.Add(time.Duration(2+random.IntN(150)) * time.Hour),
		}

		if random.IntN(4) == 0 { // makes it common that an entry overrides another
			e.Prefix = previous
		}
		previous = e.Prefix

		switch random.IntN(12) {
		case 0, 1, 2:
			e.Cause = causes[random.IntN(len(causes))]
			e.Scope = e.Cause.Scope()
			e.Hits = 1 + random.Uint32N(100)
			e.Grounds = block.Grounds([]byte{0, byte(random.IntN(256)), 0xff})
			_, _ = h.Table.Apply(e, at)
		case 3:
			e.Cause, e.Scope, e.List, e.Hits = block.DNSBL, block.ScopeMX, transferList, 2
			_, _ = h.Table.Apply(e, at)
		case 4:
			e.Cause, e.Scope = block.DNSBL, block.ScopeMX
			_, _ = h.Table.ApplyLocal(e, at)
		case 5:
			name := control.Order{Kind: block.Allow, Imported: true, Since: at.UTC(), Reason: "partner"}
			name.Name = fmt.Sprintf("domain:partner%d.example", step)
			if random.IntN(2) == 0 {
				name.Until = e.Until.UTC()
			}
			if _, err := h.Server.Orders(authors[step%2], []control.Order{name}); err != nil {
				t.Fatal(err)
			}
		default:
			e.Kind = manualKinds[random.IntN(len(manualKinds))]
			e.Reason = reasons[random.IntN(len(reasons))]
			switch {
			case e.Kind == block.Clear && random.IntN(4) == 0:
				e.Until = e.Until.Add(time.Hour) // longer than the default grace period
			case e.Kind == block.Clear:
				e.Until = at.Add(time.Second)
			case e.Kind == block.Disallow, random.IntN(3) == 0:
				e.Until = time.Time{}
			}
			if e.Kind == block.Block {
				e.Scope = []block.Scope{block.ScopeMX, block.ScopeAll}[random.IntN(2)]
			}
			_, _ = h.Server.ApplyEntry(authors[step%2], e, at)
		}
	}
}

// roundTrip returns the export of a random table, and that of an empty agent that has imported it.
func roundTrip(t *testing.T, seed uint64) (first, second []exportedEntry) {
	from, to := newTransferHost(t), newTransferHost(t)
	from.fillRandomly(t, rand.New(rand.NewPCG(seed, 0)))

	text := from.export(t)
	if result := to.importText(t, text); result.code != exitOK || strings.Contains(result.stdout, "skipped") {
		t.Fatalf("import = %+v, want no failure and no conflict for\n%s", result, text)
	}

	// A local block is not exported. An unblock inside it is then no exception on the new host.
	all := parseExport(t, text)
	isIdleUnblock := func(e exportedEntry) bool {
		isWiderBlock := func(b exportedEntry) bool {
			isOlder := e.Stamp == 0 || b.Stamp < e.Stamp
			return b.Kind == block.Block && isOlder && b.Prefix != e.Prefix && containsPrefix(b.Prefix, e.Prefix)
		}
		return e.Kind == block.Clear && e.Until.Before(time.Now()) && !slices.ContainsFunc(all, isWiderBlock)
	}
	first = slices.DeleteFunc(slices.Clone(all), isIdleUnblock)
	second = parseExport(t, to.export(t))

	// The hosts must also agree whenever an entry has just expired.
	times := []time.Time{time.Now()}
	for _, e := range all {
		if e.Until.After(time.Now()) {
			times = append(times, e.Until.Add(time.Second))
		}
	}
	for _, at := range times {
		for _, p := range nestedPrefixes() {
			before, after := from.Table.Decide(p, at), to.Table.Decide(p, at)
			if before.Scope != after.Scope && (before.By == nil || !before.By.Local) {
				t.Fatalf("the closed ports of %s at %s are %s, want %s, after the import of\n%s",
					p, at.UTC(), after.Scope, before.Scope, text)
			}
		}
	}

	// Manual entries get new timestamps, and so does a block that an imported unblock would otherwise cancel.
	for _, list := range [][]exportedEntry{first, second} {
		for i, e := range list {
			overlaps := func(u exportedEntry) bool { return u.Kind == block.Clear && u.Prefix.Overlaps(e.Prefix) }
			if e.Cause == block.Manual || slices.ContainsFunc(all, overlaps) {
				list[i].Stamp = 0
			}
		}
	}
	return first, second
}

func containsPrefix(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Overlaps(inner)
}

var exportSeeds = flag.Uint64("export-seeds", 40, "number of random tables in TestExportSurvivesImport")

func TestExportSurvivesImport(t *testing.T) {
	for seed := range *exportSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			want, got := roundTrip(t, seed)

			// The right to trials follows from the cause, the list and the summary.
			ignored := cmpopts.IgnoreFields(exportedEntry{}, "Origin", "By")
			if diff := cmp.Diff(want, got, ignored, cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
				t.Errorf("the second export differs (-first +second):\n%s", diff)
			}
		})
	}
}

func TestUnblockUnderLaterBlockSurvivesImport(t *testing.T) {
	from, to := newTransferHost(t), newTransferHost(t)
	for _, line := range []string{
		"block --yes 198.18.1.0/24", "unblock 198.18.1.2", "block --yes --ports 25 198.18.0.0/23", "unblock 198.18.1.3",
	} {
		mustRunCtl(t, append([]string{"--socket", from.socket}, strings.Fields(line)...)...)
	}

	to.importText(t, from.export(t))

	for client, want := range map[string]block.Scope{
		"198.18.1.1/32": block.ScopeAll,
		"198.18.1.2/32": block.ScopeMX,
		"198.18.1.3/32": block.ScopeNone,
	} {
		if got := to.Table.Decide(netip.MustParsePrefix(client), time.Now()).Scope; got != want {
			t.Errorf("the closed ports of %s are %s, want %s", client, got, want)
		}
	}
}

func TestAuthorsSurviveImport(t *testing.T) {
	const seed = 1
	want, got := roundTrip(t, seed)
	if len(got) != len(want) {
		t.Fatalf("the second export has %d lines, want %d", len(got), len(want))
	}

	for i, e := range want {
		isAutomatic := e.Kind == block.Block && e.Cause != block.Manual
		if got[i].By != e.By || (e.By == "") != isAutomatic {
			t.Errorf("%s %s %s: authors are %q and then %q, want the same, and one for a manual entry only",
				e.Kind, e.Prefix, e.Name, e.By, got[i].By)
		}
	}
}

func TestExportSelectsEntries(t *testing.T) {
	host := newTransferHost(t)
	for _, line := range []string{
		"allow add 198.18.0.1 198.18.0.2", "block --yes 198.18.0.1", "allow remove 198.18.0.2",
	} {
		mustRunCtl(t, append([]string{"--socket", host.socket}, strings.Fields(line)...)...)
	}
	now := time.Now()
	expired := block.Entry{Kind: block.Allow, Prefix: netip.MustParsePrefix("198.18.0.3/32")}
	expired.Until = now.Add(-time.Hour)
	if _, err := host.Server.ApplyEntry("alice", expired, now.Add(-2*time.Hour)); err != nil {
		t.Fatal(err)
	}
	local := block.Entry{
		Kind:   block.Block,
		Prefix: netip.MustParsePrefix("198.18.0.4/32"),
		Cause:  block.DNSBL,
		Scope:  block.ScopeMX,
		Until:  now.Add(time.Hour),
	}
	if _, err := host.Table.ApplyLocal(local, now); err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, e := range parseExport(t, host.export(t)) {
		got = append(got, fmt.Sprint(e.Kind, " ", e.Prefix))
	}

	if want := []string{"allow 198.18.0.1/32", "block 198.18.0.1/32"}; !slices.Equal(got, want) {
		t.Errorf("export has %q, want %q", got, want)
	}
}

// blockLine returns the line of a block that started ten minutes ago, without the fields of newer exports.
func blockLine(prefix, cause, scope string, left time.Duration) string {
	at := func(d time.Duration) string { return time.Now().Add(d).Format(time.RFC3339) }
	return fmt.Sprintf(`{"kind":"block","prefix":%q,"since":%q,"until":%q,"cause":%q,"scope":%q,"reason":"x"}`+"\n",
		prefix, at(-10*time.Minute), at(left), cause, scope)
}

func TestImportKeepsLongBlockOfPort25InsideShortBlockOfAllPorts(t *testing.T) {
	client := netip.MustParsePrefix("198.18.0.1/32")
	for _, inner := range []string{"dictionary", "manual"} {
		for _, outer := range []string{"auth_brute", "manual"} {
			host := newTransferHost(t)

			host.importText(t, blockLine("198.18.0.0/24", outer, "all", 6*time.Hour)+
				blockLine(client.String(), inner, "mx", 72*time.Hour))

			if got := host.Table.Decide(client, time.Now().Add(71*time.Hour)).Scope; got != block.ScopeMX {
				t.Errorf("%s inside %s: closed ports on the third day = %s, want mx", inner, outer, got)
			}
		}
	}
}

func TestImportTakesStrongestAutomaticBlockOfPrefix(t *testing.T) {
	const prefix = "2001:db8:1::/64"
	strong := blockLine(prefix, "auth_brute", "all", 48*time.Hour)
	weak := blockLine(prefix, "dictionary", "mx", 48*time.Hour) + blockLine(prefix, "auth_brute", "all", time.Hour)

	for _, text := range []string{strong + weak, weak + strong} {
		host := newTransferHost(t)

		result := host.importText(t, text)

		wantContains(t, "import", result.stdout, "1 prefix imported, 2 skipped (in conflict)")
		decision := host.Table.Decide(netip.MustParsePrefix(prefix), time.Now().Add(47*time.Hour))
		if decision.Scope != block.ScopeAll || !decision.By.GetsTrials() {
			t.Errorf("decision = %+v, want an automatic block of all ports", decision)
		}
	}
}

func TestImportRejectsTooWideAutomaticBlock(t *testing.T) {
	result := newTransferHost(t).importText(t, blockLine("198.18.0.0/16", "dictionary", "mx", time.Hour))

	if result.code != 4 {
		t.Errorf("import exited with %d, want 4", result.code)
	}
	wantContains(t, "import", result.stdout, "198.18.0.0/16 is wider than /24")
}
