package feeds

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/listfile"
)

// FuzzDecisionStream checks that a LAPI response is accepted only if it is complete, and that it yields only bans that
// can be enforced.
func FuzzDecisionStream(f *testing.F) {
	f.Add([]byte(`{"new":null,"deleted":null}`))
	f.Add([]byte(streamJSON(banJSON("Ip", "198.18.0.1", "")+","+banJSON("Range", "2001:db8::1/48", ""), banJSON("Ip", "198.18.0.1", ""))))
	f.Add([]byte(streamJSON(banJSON("Range", "::ffff:10.0.0.0/104", "")+","+banJSON("Ip", "198.18.0.2", `,"simulated":true`), "")))
	f.Fuzz(func(t *testing.T, response []byte) {
		var s decisionStream
		if s.decode(bytes.NewReader(response)) != nil {
			return
		}
		var value json.RawMessage
		if err := json.NewDecoder(bytes.NewReader(response)).Decode(&value); err != nil {
			t.Fatalf("accepted invalid JSON: %v", err)
		}
		if new(decisionStream).decode(bytes.NewReader(value[:len(value)-1])) == nil {
			t.Error("accepted a truncated response")
		}
		var set decisionSet
		set.apply(&s, true, testStart)
		for _, b := range s.bans {
			p := b.prefix
			if p != p.Masked() || p.Addr().Is4In6() || listfile.IsUnroutable(p) || new(block.Prefixes).Add(p) != nil || !set.decisions[p].expiresAt.After(testStart) {
				t.Errorf("ban of %s for %s cannot be enforced", p, b.duration)
			}
		}
		// The same decisions must ban nothing if they have another type or are only deletions.
		for _, r := range []*strings.Replacer{strings.NewReplacer(`"ban"`, `"captcha"`), strings.NewReplacer(`"new"`, `"deleted"`)} {
			var other decisionStream
			if !bytes.Contains(value, []byte(`\`)) && other.decode(strings.NewReader(r.Replace(string(value)))) == nil && len(other.bans) > 0 {
				t.Errorf("%s bans %s", r.Replace(string(value)), other.bans[0].prefix)
			}
		}
		set.apply(&decisionStream{deleted: s.deleted}, false, testStart)
		if slices.ContainsFunc(s.deleted, func(p netip.Prefix) bool { _, ok := set.decisions[p]; return ok }) {
			t.Error("a deleted ban remains")
		}
	})
}
