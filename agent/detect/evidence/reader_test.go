package evidence

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/control"
)

// A record of an earlier release gets today's wording in Words. The names that programs rely on stay as they were.
func TestDecodeRewordsOldRecordAndKeepsNames(t *testing.T) {
	got := Decode([]byte(`{"reason": "talks-first 2x", "sums": [{"charge": "is no mail server", "points": 100,
		"rules": [{"rule": "talks-first", "times": 2, "points": 100}], "words": "talks-first 2x +100"}]}`))

	want := &control.Evidence{
		Reason: "talks-first 2x",
		Sums: []control.Sum{{
			Charge: "is no mail server",
			Points: 100,
			Rules:  []control.Rule{{Rule: "talks-first", Times: 2, Points: 100}},
			Words:  "protocol violations, 100 points: 2 pregreets [talks-first] +100",
		}},
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
		t.Errorf("Decode mismatch (-want +got):\n%s", diff)
	}
}
