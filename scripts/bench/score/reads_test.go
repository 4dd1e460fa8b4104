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

// readsAll compares the events that the agent finds in a log with the offences of the truth, host by host.
func (b *builds) readsAll(t *testing.T, o options) {
	t.Helper()
	l, err := b.log(o, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	log, err := b.write(l, 0)
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), b.agents[0], "--config", b.config[0], "replay", "--events", "-o", "json", log).Output()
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
		for _, p := range slices.Compact([]netip.Prefix{traffic.Area(e.Source), netip.PrefixFrom(e.Source, e.Source.BitLen())}) {
			if found[p] == nil {
				found[p] = map[string]int{}
			}
			found[p][e.Event]++
		}
	}
	kinds := map[string]bool{}
	for _, h := range l.Truth.Hosts {
		want, got := map[string]int{}, map[string]int{}
		for _, x := range h.Offences {
			want[x.What]++
			got[x.What] = found[h.Prefix][x.What]
			kinds[x.What] = true
		}
		if !maps.Equal(want, got) {
			t.Errorf("seed %d: %s, %s: the agent reads %v, want %v", o.seed, h.Prefix, h.Role, got, want)
		}
		if n := found[h.Prefix]["delivered"]; n < len(h.Messages) {
			t.Errorf("seed %d: %s, %s: the agent reads %d messages, want %d", o.seed, h.Prefix, h.Role, n, len(h.Messages))
		}
	}
	if len(kinds) < 6 {
		t.Errorf("seed %d: only %v", o.seed, kinds)
	}
}
