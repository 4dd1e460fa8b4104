//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestOnlyPromptDeliveriesAreOK(t *testing.T) {
	const fast, slow = 20 * time.Millisecond, 2755 * time.Millisecond
	for _, tt := range []struct {
		times []time.Duration
		want  string
	}{
		{[]time.Duration{fast, fast}, "  ok  Legitimate mail was delivered"},
		{[]time.Duration{fast, slow}, "      Legitimate mail was delayed"},
		{[]time.Duration{fast, slow, fast, fast}, "      Legitimate mail was delayed"},
		{nil, "      No legitimate mail"},
	} {
		if got := describeDeliveries("attack", tt.times); !strings.HasPrefix(got, tt.want) {
			t.Errorf("describeDeliveries(%v) = %q, want the prefix %q", tt.times, got, tt.want)
		}
	}
}
