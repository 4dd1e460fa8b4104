package anomaly

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// TestWrittenFilterFormat pins the bits of the filter, which the state file stores.
func TestWrittenFilterFormat(t *testing.T) {
	var w written
	for x := range uint32(20_000) {
		w.learn(x * 7919)
	}
	const want = "4d9db36806a2bc3c"
	if got := fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, w.spans[0].Layers)))[:16]; got != want {
		t.Errorf("checksum %s, want %s", got, want)
	}
}
