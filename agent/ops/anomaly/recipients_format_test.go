package anomaly

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// The bit layout of the recipient filter must not change, because the state file stores it.
func TestRecipientFilterFormatIsStable(t *testing.T) {
	var set recipientSet
	for i := range uint32(20_000) {
		set.markKnown(i * 7919)
	}

	const want = "4d9db36806a2bc3c"
	sum := sha256.Sum256(fmt.Append(nil, set.filters[0].Layers))
	if got := fmt.Sprintf("%x", sum[:8]); got != want {
		t.Errorf("checksum of the filter = %s, want %s", got, want)
	}
}
