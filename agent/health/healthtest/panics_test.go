package healthtest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/health"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A recorder stands in for a test that is expected to fail.
type recorder struct {
	testing.TB
	cleanup  func()
	failures string
}

func (r *recorder) Cleanup(f func()) { r.cleanup = f }

func (r *recorder) Errorf(format string, args ...any) { r.failures += fmt.Sprintf(format, args...) }

func TestRecoveredPanicFailsTestWithTrace(t *testing.T) {
	var test recorder
	health.NewPanics(Logger(&test)).Guard("log line", func() { panic("oops") })
	test.cleanup()

	for _, want := range []string{"error=oops", "\n\t", "TestRecoveredPanicFailsTestWithTrace"} {
		if !strings.Contains(test.failures, want) {
			t.Errorf("failure = %q, want it to contain %q", test.failures, want)
		}
	}
}

func TestCrashIsFoundInSplitOutput(t *testing.T) {
	var test recorder
	w := WatchPanics(&test)
	for _, part := range []string{"level=INFO msg=started\npan", "ic: oops\n\n", "goroutine 1 [running]:\n"} {
		fmt.Fprint(w, part)
	}
	test.cleanup()

	if want := ":\npanic: oops\n\ngoroutine 1 [running]:\n"; !strings.HasSuffix(test.failures, want) {
		t.Errorf("failure = %q, want the suffix %q", test.failures, want)
	}
}

func TestOtherErrorsPass(t *testing.T) {
	var test recorder
	Logger(&test).Error("cannot read the log", "line", "kernel panic: stack=1")
	test.cleanup()

	if test.failures != "" {
		t.Errorf("failure = %q, want none", test.failures)
	}
}
