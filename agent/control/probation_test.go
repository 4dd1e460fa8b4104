package control

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestDescribeLiftPrefersTheRecordedReason(t *testing.T) {
	now := time.Now()
	for reason, want := range map[string]string{
		"client that was unblocked after its offences": "(client that was unblocked after its offences)",
		"": "after it passed a trial or had enough valid recipients",
	} {
		lift := block.Entry{
			Kind:   block.Clear,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Hits:   1,
			Since:  now,
			Reason: reason,
		}
		if got := DescribeLift(&lift, now); !strings.HasSuffix(got, want) {
			t.Errorf("DescribeLift with the reason %q = %q, want it to end with %q", reason, got, want)
		}
	}
}
