package score

import (
	"strings"
	"testing"
)

func TestMailShareDescription(t *testing.T) {
	for fromSource, want := range map[uint32]string{
		99:  "it sent 95% or more of the mail",
		100: "it sent all of the mail",
	} {
		share := mailShare{fromSource: fromSource, total: 100}
		if got := share.describe(); !strings.HasPrefix(got, want) {
			t.Errorf("%d of 100 messages: got %q, want it to start with %q", fromSource, got, want)
		}
	}
}
