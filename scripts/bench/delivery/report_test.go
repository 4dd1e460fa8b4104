//go:build linux

package main

import (
	"io"
	"testing"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestReportFailsUnlessBothRunsDeliverOnce(t *testing.T) {
	result := func(o delivery.Outcome) delivery.Result {
		return delivery.Result{Outcomes: map[string]delivery.Outcome{"user1@example.org": o}}
	}

	for _, tt := range []struct {
		with, without delivery.Outcome
		want          string // the failure; empty if there is none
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

// Without mxshield, 300 messages are delivered at the first attempt. With it, that may be at most 2% fewer.
func TestBusyReportFailsOnDuplicatesBlocksAndDeferrals(t *testing.T) {
	without := []delivery.BusyResult{{QueueCounts: harness.QueueCounts{FirstAttempt: 300}}}
	for _, tt := range []struct {
		counts  harness.QueueCounts
		blocks  int
		wantErr bool
	}{
		{counts: harness.QueueCounts{FirstAttempt: 294}, wantErr: false},
		{counts: harness.QueueCounts{FirstAttempt: 293}, wantErr: true},
		{counts: harness.QueueCounts{FirstAttempt: 299, Duplicated: 1}, wantErr: true},
		{counts: harness.QueueCounts{FirstAttempt: 299, Undelivered: 1}, wantErr: true},
		{counts: harness.QueueCounts{FirstAttempt: 300}, blocks: 1, wantErr: true},
	} {
		with := []delivery.BusyResult{{QueueCounts: tt.counts, Blocks: tt.blocks}}
		err := reportBusy(io.Discard, []*busyComparison{{name: "backlog", with: with, without: without}})
		if (err != nil) != tt.wantErr {
			t.Errorf("reportBusy(%+v) = %v, want an error: %t", with, err, tt.wantErr)
		}
	}
}
