package testenv

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/mxshield/mxshield/scripts/internal/download"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// recorder records how Require ends a test.
type recorder struct {
	testing.TB
	outcome string
	reason  string // of a skip
}

func (r *recorder) Skipf(format string, args ...any) {
	r.reason = fmt.Sprintf(format, args...)
	r.end("skipped")
}

func (r *recorder) Fatalf(string, ...any) { r.end("failed") }

func (r *recorder) end(outcome string) {
	r.outcome = outcome
	runtime.Goexit()
}

// record calls Require in a goroutine of its own, because Require ends the goroutine of a test that must not run.
func record(t *testing.T, requirements ...Requirement) *recorder {
	r := &recorder{TB: t, outcome: "ran"}
	var test sync.WaitGroup
	test.Go(func() { Require(r, requirements...) })
	test.Wait()
	return r
}

func TestRequireSkipsUnlessTheRunIsStrict(t *testing.T) {
	offline := Packages(fmt.Errorf("%w: %w: no network", download.ErrLab, download.ErrUnavailable))
	for _, tt := range []struct {
		requirement Requirement
		variable    string // the one MXSHIELD_TEST_ variable that is set
		want        string // the outcome of a test with the requirement
	}{
		{Packages(nil), "STRICT", "ran"},
		{offline, "LONG", "skipped"},
		{offline, "STRICT", "failed"},
		{Packages(fmt.Errorf("%w: a bug", download.ErrLab)), "LONG", "failed"},
		{Packages(errors.New("the caller's own download has failed")), "LONG", "skipped"},
		{KernelFeature("macvlan", nil, syscall.EOPNOTSUPP), "STRICT", "ran"},
		{KernelFeature("macvlan", syscall.EOPNOTSUPP, syscall.EOPNOTSUPP), "STRICT", "skipped"},
		{KernelFeature("macvlan", syscall.EEXIST, syscall.EOPNOTSUPP), "LONG", "failed"},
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

		r := record(t, Packages(nil), tt.requirement)
		if r.outcome != tt.want {
			t.Errorf("a test that needs %s, with %s set: %s, want %s",
				tt.requirement.name, tt.variable, r.outcome, tt.want)
		}
	}
}

func TestMissingIPv6HasItsOwnRemedy(t *testing.T) {
	t.Setenv("MXSHIELD_TEST_STRICT", "")
	for _, tt := range []struct {
		name     string
		settings fstest.MapFS
		want     string
	}{
		{"absent", fstest.MapFS{}, "needs IPv6 (a kernel"},
		{"disabled", fstest.MapFS{"default/disable_ipv6": {Data: []byte("1\n")}}, "needs IPv6 (a kernel"},
		{"not writable", fstest.MapFS{"default/disable_ipv6": {Data: []byte("0\n")}}, "needs kernel privileges (sudo"},
	} {
		dir := t.TempDir()
		if err := os.CopyFS(dir, tt.settings); err != nil {
			t.Fatal(err)
		}
		kernel := Kernel
		kernel.probe = func() error { return probeIPv6(dir) }

		if got := record(t, kernel).reason; !strings.HasPrefix(got, tt.want) {
			t.Errorf("IPv6 is %s: the reason is %q, want the prefix %q", tt.name, got, tt.want)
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
