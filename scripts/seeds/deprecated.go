package seeds

import "testing"

// Of is the former name of [ForTest].
//
// Deprecated: Use ForTest.
func Of(t testing.TB) uint64 {
	return ForTest(t)
}
