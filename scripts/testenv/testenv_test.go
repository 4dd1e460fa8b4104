package testenv

import (
	"errors"
	"os"
	"runtime"
	"sync"
	"testing"
)

// recorder records how Require ends a test.
type recorder struct {
	testing.TB
	outcome string
}

func (r *recorder) Skipf(string, ...any)  { r.end("skipped") }
func (r *recorder) Fatalf(string, ...any) { r.end("failed") }

func (r *recorder) end(outcome string) {
	r.outcome = outcome
	runtime.Goexit()
}

func TestRequireSkipsUnlessTheRunIsStrict(t *testing.T) {
	offline := Packages(errors.New("no network"))
	for _, tt := range []struct {
		requirement Requirement
		variable    string // the one MXSHIELD_TEST_ variable that is set
		want        string // the outcome of a test with the requirement
	}{
		{Packages(nil), "STRICT", "ran"},
		{offline, "LONG", "skipped"},
		{offline, "STRICT", "failed"},
		{Program("no-such-program"), "STRICT", "failed"},
		{Slow, "STRICT", "skipped"},
		{Slow, "SLOW", "ran"},
		{Slow, "LONG", "ran"},
		{Long, "SLOW", "skipped"},
	} {
		for _, variable := range []string{"STRICT", "SLOW", "LONG"} {
			t.Setenv("MXSHIELD_TEST_"+variable, "")
		}
		t.Setenv("MXSHIELD_TEST_"+tt.variable, "1")

		// Require ends the goroutine of a test that must not run, so it gets one of its own.
		r := &recorder{TB: t, outcome: "ran"}
		var test sync.WaitGroup
		test.Go(func() { Require(r, Packages(nil), tt.requirement) })
		test.Wait()

		if r.outcome != tt.want {
			t.Errorf("a test that needs %s, with %s set: %s, want %s",
				tt.requirement.name, tt.variable, r.outcome, tt.want)
		}
	}
}

func TestKernelProbeLeavesTheProcessInItsNamespace(t *testing.T) {
	before, _ := os.Readlink("/proc/self/ns/net")
	Require(t, Kernel)

	for range 20 {
		if err := probeKernel(); err != nil {
			t.Fatalf("a repeated probe failed: %v", err)
		}
	}

	if after, err := os.Readlink("/proc/self/ns/net"); after != before || err != nil {
		t.Errorf("the network namespace is %q (%v), want %q", after, err, before)
	}
}
