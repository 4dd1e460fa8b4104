package block

import (
	"testing"
	"time"
)

// A source has an automatic block and earns a lift. The lift is rejected while a manual block overlaps the source, but
// an operator's unblock always succeeds.
func TestOnlyOperatorEndsManualBlock(t *testing.T) {
	const source = "2001:db8:1:2::/64"

	for _, tt := range []struct {
		name        string
		manual      string // the manually blocked prefix
		unblocked   string // a prefix that an operator unblocks afterwards, if any
		wantLiftErr error
		wantDrop    bool // after the lift
	}{
		{name: "inside", manual: "2001:db8:1:2::7/128", wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "same prefix", manual: source, wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "around", manual: "2001:db8:1::/48", wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "elsewhere", manual: "2001:db8:1:3::/64"},
		{name: "ended by an operator", manual: "2001:db8:1:2::7/128", unblocked: "2001:db8:1:2::7/128"},
		{name: "around, with a hole by an operator", manual: "2001:db8:1::/48", unblocked: source},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab := New(Options{Origin: "mx1"})
			mustApply(t, tab, manualBlock(tt.manual, forever), t0)
			if tt.unblocked != "" {
				mustApply(t, tab, manualUnblock(tt.unblocked, noGracePeriod), t0.Add(time.Minute))
			}
			mustApply(t, tab, autoBlock(source, Dictionary, time.Hour, t0), t0.Add(2*time.Minute))

			later := t0.Add(10 * time.Minute)
			lift := Entry{Prefix: mustPrefix(source), Kind: Clear, Cause: Dictionary}
			_, err := tab.Apply(lift, later)
			wantError(t, "Apply of a lift", err, tt.wantLiftErr)
			wantEqual(t, "Drop after the lift", tab.Decide(mustPrefix(source), later).Drop, tt.wantDrop)

			mustApply(t, tab, manualUnblock(source, noGracePeriod), later)
			overlaps := tab.OverlapsManual(mustPrefix(source), ScopeAll, later)
			wantEqual(t, "OverlapsManual after an unblock", overlaps, false)
		})
	}
}

func manualMXBlock(p string, until time.Time) Entry {
	e := manualBlock(p, until)
	e.Scope = ScopeMX
	return e
}

func TestMXBlockUnderManualBlockOfAllPorts(t *testing.T) {
	const client, network = "198.51.100.7/32", "198.51.100.0/24"
	hour := t0.Add(time.Hour)

	for _, tt := range []struct {
		name        string
		before      []Entry
		isImported  bool
		wantCovered string // the prefix of the block that the error names
	}{
		{name: "same prefix", before: []Entry{manualBlock(client, hour)}, wantCovered: client},
		{name: "network", before: []Entry{manualBlock(network, hour)}, wantCovered: network},
		{name: "expired", before: []Entry{manualBlock(client, t0.Add(time.Second))}},
		{name: "unblocked", before: []Entry{manualBlock(network, hour), manualUnblock(client, noGracePeriod)}},
		{name: "allowed in a network", before: []Entry{manualBlock(network, hour), manualAllow(client, hour)}},
		{name: "allowed", before: []Entry{manualBlock(client, hour), manualAllow(client, hour)}, wantCovered: client},
		{name: "imported in a network", before: []Entry{manualBlock(network, hour)}, isImported: true},
		{name: "imported", before: []Entry{manualBlock(client, hour)}, isImported: true, wantCovered: client},
		{name: "automatic", before: []Entry{autoBlock(client, AuthBrute, time.Hour, t0)}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab := New(Options{Origin: "mx1"})
			for _, e := range tt.before {
				mustApply(t, tab, e, t0)
			}

			e := manualMXBlock(client, forever)
			if tt.isImported {
				e.MarkImported()
			}
			_, err := tab.Apply(e, t0.Add(time.Minute))

			if tt.wantCovered == "" {
				wantError(t, "Apply", err, nil)
				return
			}
			covered := wantErrorAs[*CoveredError](t, "Apply", err)
			wantEqual(t, "the covering block", covered.Block.Prefix.String(), tt.wantCovered)
		})
	}
}

func TestGuesserUnderMXBlock(t *testing.T) {
	const client = "198.51.100.7/32"
	tab, sink := newTable(t)
	mustApply(t, tab, manualMXBlock(client, forever), t0)

	result := mustApply(t, tab, autoBlock(client, AuthBrute, time.Hour, t0), t0)
	wantEqual(t, "Already", result.Already, false)
	wantKernelScope(t, sink, "198.51.100.7", t0, ScopeAll)
	if d := tab.Decide(mustPrefix(client), t0); d.Rule != RuleBlock || d.MXBlock == nil {
		t.Errorf("the decision is %+v, want the automatic block, with the manual one in MXBlock", d)
	}

	// Only the login ports can be reopened by a lift.
	later := t0.Add(time.Minute)
	_, err := tab.Apply(NewLift(mustPrefix(client), Dictionary, ScopeMX, ""), later)
	wantError(t, "Apply of a lift for mail", err, ErrManualBlock)
	mustApply(t, tab, NewLift(mustPrefix(client), AuthBrute, ScopeAll, ""), later)
	wantKernelScope(t, sink, "198.51.100.7", later, ScopeMX)
}

func TestAllowStillAppliesToOtherPortsUnderMXBlock(t *testing.T) {
	const client = "198.51.100.7/32"
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock(client, AuthBrute, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow("198.51.100.0/24", forever), t0)
	mustApply(t, tab, manualMXBlock(client, forever), t0)

	wantKernelScope(t, sink, "198.51.100.7", t0, ScopeMX)
	wantErrorAs[*NeverError](t, "CheckExemption", tab.CheckExemption(mustPrefix(client), t0))
	if list, _ := tab.List(Query{}, t0); len(list) != 1 || list[0].Scope != ScopeMX {
		t.Errorf("List = %+v, want only the block of the MX ports", list)
	}
}

func TestAllowIsListedUnderMXBlockOfItsPrefix(t *testing.T) {
	const network, client = "198.51.100.0/24", "198.51.100.7/32"
	allow := manualAllow(network, forever)
	mxBlock := manualMXBlock(network, forever)

	// In both cases the block is newer, but the records are stored in a different order.
	for _, entries := range [][]Entry{{allow, mxBlock}, {mxBlock, allow, mxBlock}} {
		tab := New(Options{Origin: "mx1"})
		for _, e := range entries {
			mustApply(t, tab, e, t0)
		}
		allows, _ := tab.List(Query{Kinds: []Kind{Allow}}, t0)
		wantEqual(t, "allowlist entries in effect", len(allows), 1)

		// A watcher must still learn of the block, and of an exception inside it.
		mustApply(t, tab, manualUnblock(client, noGracePeriod), t0)
		changes, _, _ := tab.Watch("", 100, t0)
		states := map[string]ChangeKind{}
		for _, change := range changes {
			states[change.Entry.Prefix.String()] = change.What
		}
		wantEqual(t, "state of the network", states[network], WatchBlock)
		wantEqual(t, "state of the client", states[client], WatchAllow)
	}
}
