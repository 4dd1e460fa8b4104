package feeds

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/listfile"
)

// FuzzDecisionStream checks that a LAPI response is accepted only if it is complete, and that it yields only bans that
// can be enforced.
func FuzzDecisionStream(f *testing.F) {
	host := banJSON("Ip", "198.18.0.1", "")
	network := banJSON("Range", "2001:db8::1/48", "")
	mappedPrivate := banJSON("Range", "::ffff:10.0.0.0/104", "")
	simulated := banJSON("Ip", "198.18.0.2", `,"simulated":true`)
	f.Add([]byte(`{"new":null,"deleted":null}`))
	f.Add([]byte(streamJSON(host+","+network, host)))
	f.Add([]byte(bansJSON(mappedPrivate, simulated)))

	f.Fuzz(func(t *testing.T, response []byte) {
		var stream decisionStream
		if stream.decode(bytes.NewReader(response)) != nil {
			return
		}

		// The response is a complete JSON value, and is rejected without its last byte.
		var value json.RawMessage
		if err := json.NewDecoder(bytes.NewReader(response)).Decode(&value); err != nil {
			t.Fatalf("accepted invalid JSON: %v", err)
		}
		truncated := value[:len(value)-1]
		if new(decisionStream).decode(bytes.NewReader(truncated)) == nil {
			t.Error("accepted a truncated response")
		}

		const fullSync, incremental = true, false
		var set decisionSet
		set.apply(&stream, fullSync, testStart)
		for _, ban := range stream.bans {
			p := ban.prefix
			if p != p.Masked() || p.Addr().Is4In6() {
				t.Errorf("ban of %s, want a prefix in canonical form", p)
			}
			if listfile.IsUnroutable(p) {
				t.Errorf("ban of %s, want a routable prefix", p)
			}
			if err := new(block.Prefixes).Add(p); err != nil {
				t.Errorf("ban of %s, which a list rejects: %v", p, err)
			}
			if expiry := set.decisions[p].expiresAt(); !expiry.After(testStart) {
				t.Errorf("ban of %s for %s expires at %s, want a time after %s", p, ban.duration, expiry, testStart)
			}
		}

		// The same decisions must ban nothing if they have another type or are only deletions.
		hasEscapes := bytes.Contains(value, []byte(`\`))
		for old, replacement := range map[string]string{`"ban"`: `"captcha"`, `"new"`: `"deleted"`} {
			changed := strings.ReplaceAll(strings.ToLower(string(value)), old, replacement)
			var other decisionStream
			isValid := other.decode(strings.NewReader(changed)) == nil
			if isValid && !hasEscapes && len(other.bans) > 0 { // an escape may hide a word from the replacement
				t.Errorf("%s bans %s, want no ban", changed, other.bans[0].prefix)
			}
		}

		set.apply(&decisionStream{deleted: stream.deleted}, incremental, testStart)
		for _, id := range stream.deleted {
			for _, ban := range set.decisions[id.prefix].bans {
				if ban.spelling == id.spelling {
					t.Errorf("the ban of %s remains after its deletion", id.prefix)
				}
			}
		}
	})
}
