package feeds

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/listfile"
)

// FuzzDecisionStream checks that a LAPI response is accepted only if it is complete, and that it yields only bans that
// can be enforced.
func FuzzDecisionStream(f *testing.F) {
	f.Add([]byte(`{"new":null,"deleted":null}`))
	host := banJSON("Ip", "198.18.0.1", "")
	f.Add([]byte(streamJSON(host+","+banJSON("Range", "2001:db8::1/48", ""), host)))
	f.Add([]byte(bansJSON(banJSON("Range", "::ffff:10.0.0.0/104", ""), banJSON("Ip", "198.18.0.2", `,"simulated":true`))))

	f.Fuzz(func(t *testing.T, response []byte) {
		var stream decisionStream
		if stream.decode(bytes.NewReader(response)) != nil {
			return
		}

		var value json.RawMessage
		if err := json.NewDecoder(bytes.NewReader(response)).Decode(&value); err != nil {
			t.Fatalf("accepted invalid JSON: %v", err)
		}
		truncated := value[:len(value)-1]
		if new(decisionStream).decode(bytes.NewReader(truncated)) == nil {
			t.Error("accepted a truncated response")
		}

		var set decisionSet
		set.apply(&stream, true, testStart)
		for _, ban := range stream.bans {
			p := ban.prefix
			isCanonical := p == p.Masked() && !p.Addr().Is4In6()
			isBlockable := !listfile.IsUnroutable(p) && new(block.Prefixes).Add(p) == nil
			if !isCanonical || !isBlockable || !set.decisions[p].expiresAt.After(testStart) {
				t.Errorf("ban of %s for %s cannot be enforced", p, ban.duration)
			}
		}

		// The same decisions must ban nothing if they have another type or are only deletions.
		hasEscapes := bytes.Contains(value, []byte(`\`))
		for old, replacement := range map[string]string{`"ban"`: `"captcha"`, `"new"`: `"deleted"`} {
			changed := strings.ReplaceAll(string(value), old, replacement)
			var other decisionStream
			if !hasEscapes && other.decode(strings.NewReader(changed)) == nil && len(other.bans) > 0 {
				t.Errorf("%s bans %s, want no ban", changed, other.bans[0].prefix)
			}
		}

		set.apply(&decisionStream{deleted: stream.deleted}, false, testStart)
		for _, p := range stream.deleted {
			if _, ok := set.decisions[p]; ok {
				t.Errorf("the ban of %s remains after its deletion", p)
			}
		}
	})
}
