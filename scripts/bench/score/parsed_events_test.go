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

// parseEvents returns the number of events of each kind that the agent finds in a log. An event counts for both the
// source prefix and the single address of its client.
func (b *buildPair) parseEvents(t *testing.T, lines []string) map[netip.Prefix]map[string]int {
	t.Helper()
	path, err := b.writeLog(lines, oldBuild)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"--config", b.configPaths[oldBuild], "replay", "--events", "-o", "json", path}
	out, err := exec.CommandContext(t.Context(), b.agentPaths[oldBuild], args...).Output()
	if err != nil {
		t.Fatal(err)
	}

	found := map[netip.Prefix]map[string]int{}
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var e struct {
			Source netip.Addr
			Event  string
		}
		if err := decoder.Decode(&e); err != nil {
			t.Fatal(err)
		}

		prefixes := []netip.Prefix{traffic.SourcePrefix(e.Source), netip.PrefixFrom(e.Source, e.Source.BitLen())}
		for _, p := range slices.Compact(prefixes) {
			if found[p] == nil {
				found[p] = map[string]int{}
			}
			found[p][e.Event]++
		}
	}
	return found
}

// checkEventsMatchTruth checks, for each host, that the events that the agent parses from a log match the offences in
// the ground truth.
func (b *buildPair) checkEventsMatchTruth(t *testing.T, o options) {
	t.Helper()
	log, err := b.generateLogAndConfigs(o, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	found := b.parseEvents(t, log.Lines)

	kinds := map[string]bool{}
	for _, h := range log.Truth.Hosts {
		want := map[string]int{}
		got := map[string]int{}
		for _, offence := range h.Offences {
			want[offence.What]++
			got[offence.What] = found[h.Prefix][offence.What]
			kinds[offence.What] = true
		}

		if !maps.Equal(want, got) {
			t.Errorf("seed %d: %s, %s: agent parsed %v, want %v", o.seed, h.Prefix, h.Role, got, want)
		}
		if n := found[h.Prefix]["delivered"]; n < len(h.Messages) {
			t.Errorf("seed %d: %s, %s: agent parsed %d messages, want %d", o.seed, h.Prefix, h.Role, n, len(h.Messages))
		}
	}
	if len(kinds) < 6 {
		t.Errorf("seed %d: the log has the event kinds %v, want at least 6", o.seed, kinds)
	}
}
