//go:build linux

package main

import (
	"io"
	"testing"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
)

func TestReportFailsUnlessBothRunsDeliverOnce(t *testing.T) {
	result := func(o delivery.Outcome) delivery.Result {
		return delivery.Result{Outcomes: map[string]delivery.Outcome{"user1@example.org": o}}
	}

	for _, tt := range []struct {
		with, without delivery.Outcome
		want          string
	}{
		{delivery.Once, delivery.Once, ""},
		{delivery.Duplicated, delivery.Once, "1 duplicated instead of delivered once"},
		{delivery.Queued, delivery.Queued, "1 still queued without mxshield"},
	} {
		c := &comparison{with: result(tt.with), without: result(tt.without)}
		if got := c.failure(); got != tt.want {
			t.Errorf("%s and %s: failure() = %q, want %q", tt.with, tt.without, got, tt.want)
		}

		err := report(io.Discard, []*comparison{c})
		if wantErr := tt.want != ""; (err != nil) != wantErr {
			t.Errorf("%s and %s: report() = %v, want an error: %t", tt.with, tt.without, err, wantErr)
		}
	}
}
