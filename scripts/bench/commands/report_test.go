//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func newSeries(small, large time.Duration, megabytes int64, result string) series {
	return series{
		small: []measurement{{Name: "export", CPU: small}},
		large: []measurement{{Name: "export", CPU: large, Memory: megabytes << 20, Result: result}},
	}
}

func TestReportPrintsRatios(t *testing.T) {
	current := newSeries(time.Second/2, 4*time.Second, 50, "10 lines")
	release := newSeries(time.Second, 20*time.Second, 70, "10 lines")

	var table strings.Builder
	if err := report(&table, current, release); err != nil {
		t.Fatalf("report: %v", err)
	}
	if want := "| export | 4.00 | 20.00 | 5.0 | 2.0 | 8.0 | 50 | 70 |\n"; !strings.HasSuffix(table.String(), want) {
		t.Errorf("the table is\n%s\nwant it to end with %q", &table, want)
	}
}

func TestReportPrintsGrowthOfCommandThatReleaseLacks(t *testing.T) {
	current := newSeries(time.Second/2, 4*time.Second, 50, "")
	missing := []measurement{{Name: "export", IsMissing: true}}

	var table strings.Builder
	if err := report(&table, current, series{missing, missing}); err != nil {
		t.Fatalf("report: %v", err)
	}
	if want := "| export | 4.00 | - | - | - | 8.0 | 50 | - |\n"; !strings.HasSuffix(table.String(), want) {
		t.Errorf("the table is\n%s\nwant it to end with %q", &table, want)
	}
}

func TestReportRejectsDifferentResults(t *testing.T) {
	current := newSeries(time.Second, time.Second, 1, "9 lines")
	release := newSeries(time.Second, time.Second, 1, "10 lines")
	if err := report(new(strings.Builder), current, release); err == nil {
		t.Error("report succeeded, want an error for the missing line")
	}
}
