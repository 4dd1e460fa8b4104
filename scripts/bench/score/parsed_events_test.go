package main

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/netip"
	"os/exec"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// checkEventsMatchTruth checks, for each host, that the events that the agent parses from a log match the offences in
// the ground truth.
func (b *buildPair) checkEventsMatchTruth(t *testing.T, o options) {
	t.Helper()
	l, err := b.generateLog(o, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	log, err := b.writeLog(l.Lines, 0)
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), b.agentPaths[0], "--config", b.configPaths[0], "replay", "--events", "-o", "json", log).Output()
	if err != nil {
		t.Fatal(err)
	}
	found := map[netip.Prefix]map[string]int{}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var e struct {
			Source netip.Addr
			Event  string
		}
		if err := d.Decode(&e); err != nil {
			t.Fatal(err)
		}
		for _, p := range slices.Compact([]netip.Prefix{traffic.SourcePrefix(e.Source), netip.PrefixFrom(e.Source, e.Source.BitLen())}) {
			if found[p] == nil {
				found[p] = map[string]int{}
			}
			found[p][e.Event]++
		}
	}
	byRole := map[string]bool{}
	for _, h := range l.Truth.Hosts {
		want := map[string]int{}
		got := map[string]int{}
		for _, x := range h.Offences {
			want[x.What]++
			got[x.What] = found[h.Prefix][x.What]
			byRole[x.What] = true
		}
		if !maps.Equal(want, got) {
			t.Errorf("seed %d: %s, %s: agent parsed %v, want %v", o.seed, h.Prefix, h.Role, got, want)
		}
		if n := found[h.Prefix]["delivered"]; n < len(h.Messages) {
			t.Errorf("seed %d: %s, %s: agent parsed %d messages, want %d", o.seed, h.Prefix, h.Role, n, len(h.Messages))
		}
	}
	if len(byRole) < 6 {
		t.Errorf("seed %d: log has fewer than 6 event types: %v", o.seed, byRole)
	}
}
