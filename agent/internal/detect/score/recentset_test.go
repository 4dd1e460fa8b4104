package score

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// TestBloomFilterFormatIsStable checks that the state file encoding of a recentSet does not change.
func TestBloomFilterFormatIsStable(t *testing.T) {
	var r recentSet
	r.rotateIfDue(1_800_000_000)
	r.generations[0].add(&recentFilterParams, 0) // a filter that release 0.4.0 started has no confirmationMarker
	for x := range uint32(20_000) {
		r.add(x*7919, 1_800_000_000)
	}
	h := sha256.New()
	r.save(func(key, val []byte) { fmt.Fprint(h, key, val) })
	const want = "dab08ff2275c064b"
	if got := fmt.Sprintf("%x", h.Sum(nil))[:16]; got != want {
		t.Errorf("checksum %s, want %s", got, want)
	}
}
