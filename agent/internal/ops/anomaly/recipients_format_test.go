package anomaly

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// The bit layout of the recipient filter must not change, because the state file stores it.
func TestRecipientFilterFormatIsStable(t *testing.T) {
	var w recipientSet
	for x := range uint32(20_000) {
		w.markKnown(x * 7919)
	}
	const want = "4d9db36806a2bc3c"
	if got := fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, w.filters[0].Layers)))[:16]; got != want {
		t.Errorf("checksum %s, want %s", got, want)
	}
}
