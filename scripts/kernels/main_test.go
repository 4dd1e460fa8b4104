//go:build linux

package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParseTestOutputCountsResultsAndCrashes(t *testing.T) {
	const good = `PACKAGE bpf.test
=== RUN   TestA
=== RUN   TestA/sub
    a_test.go:1: --- FAIL: not a result
--- PASS: TestA (0.00s)
    --- PASS: TestA/sub (0.00s)
=== RUN   TestB
    b_test.go:1: skipped: no tcx
--- SKIP: TestB (0.00s)
PASS
EXIT 0
`
	all := []testResult{{"TestA", passed}, {"TestB", skipped}}

	for _, tt := range []struct {
		name, text    string
		want          []testResult
		started, done bool
	}{
		{name: "complete", text: good + doneMarker + "\n", want: all, started: true, done: true},
		{name: "stopped during the tests", text: good, want: all, started: true},
		{name: "stopped before the tests", text: "[    0.1] panic\n"},
		{
			name:    "with the carriage returns of a serial line",
			text:    strings.ReplaceAll(good+doneMarker+"\n", "\n", "\r\n"),
			want:    all,
			started: true,
			done:    true,
		},
		{
			name:    "a failure counts once",
			text:    "PACKAGE bpf.test\n--- FAIL: TestC (0.00s)\nFAIL\nEXIT 1\n" + doneMarker,
			want:    []testResult{{"TestC", failed}},
			started: true,
			done:    true,
		},
		{
			name:    "a crash is a failure",
			text:    "PACKAGE bpf.test\n=== RUN   TestD\n=== RUN   TestD/x\npanic: oops\nEXIT 2\n" + doneMarker,
			want:    []testResult{{"bpf.test, exit code 2, TestD", failed}},
			started: true,
			done:    true,
		},
		{
			name:    "the failures of one package do not hide the crash of the next",
			text:    "PACKAGE a\n--- FAIL: TestC (0.00s)\nEXIT 1\nPACKAGE b\n=== RUN   TestD\nEXIT 2\n" + doneMarker,
			want:    []testResult{{"TestC", failed}, {"b, exit code 2, TestD", failed}},
			started: true,
			done:    true,
		},
	} {
		got, started, done := parseTestOutput(strings.NewReader(tt.text))

		if diff := cmp.Diff(tt.want, got, cmp.AllowUnexported(testResult{})); diff != "" {
			t.Errorf("%s: results mismatch (-want +got):\n%s", tt.name, diff)
		}
		if started != tt.started || done != tt.done {
			t.Errorf("%s: started %t, done %t; want %t, %t", tt.name, started, done, tt.started, tt.done)
		}
	}
}

func TestSummaryShowsCountsAndErrors(t *testing.T) {
	got := formatSummary([]kernelReport{
		{kernel: "5.10.0", results: []testResult{{"A", passed}, {"B", passed}, {"C", failed}, {"D", skipped}}},
		{kernel: "6.1.0", err: errors.New("boom\nand more")},
	})

	for _, line := range []string{"| 5.10.0 | 2 | 1 | 1 |", "| 6.1.0 | 0 | 0 | 0 | 0.0 | incomplete: boom |"} {
		if !strings.Contains(got, line) {
			t.Errorf("table does not contain %q:\n%s", line, got)
		}
	}
}

func TestSelectKernels(t *testing.T) {
	for list, want := range map[string]string{
		"":                "5.10/amd64 6.1/amd64 6.12/amd64 7/amd64 arm64/arm64",
		"arm64":           "arm64/arm64",
		"6.12":            "6.12/amd64",
		"arm64,6.1,arm64": "6.1/amd64 arm64/arm64",
		"6.1,aarch64":     `unknown kernel "aarch64"; use one of 5.10, 6.1, 6.12, 7, arm64`,
	} {
		selected, err := selectKernels(list)
		var got []string
		for _, k := range selected {
			got = append(got, k.name+"/"+k.arch.goarch)
		}
		if err != nil {
			got = append(got, err.Error())
		}

		if strings.Join(got, " ") != want {
			t.Errorf("selectKernels(%q) = %q, want %q", list, got, want)
		}
	}
}
