package commands

import (
	"bytes"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// A failingWriter fails every write with its error.
type failingWriter struct{ err error }

func (w failingWriter) Write([]byte) (int, error) { return 0, w.err }

func TestLostOutputIsFailure(t *testing.T) {
	socket := serveHostileAgent(t)
	for command, want := range map[string]int{
		"status":                    exitFailed,
		"summary":                   exitFailed,
		"peers":                     exitFailed,
		"why --exit-code 192.0.2.7": exitFailed,
		"manual unblock":            exitFailed,
		"--version":                 exitFailed,
		"status --check":            int(control.HealthUnknown),
	} {
		var stderr bytes.Buffer
		args := append([]string{"mxshieldctl", "--socket", socket}, strings.Fields(command)...)

		code := run(t.Context(), args, failingWriter{syscall.ENOSPC}, &stderr)

		if code != want || !strings.Contains(stderr.String(), syscall.ENOSPC.Error()) {
			t.Errorf("%s: exit code %d with %q, want %d with the write error", command, code, &stderr, want)
		}
	}
}

func TestClosedPipeIsNoFailure(t *testing.T) {
	var stderr bytes.Buffer
	code := run(t.Context(), []string{"mxshieldctl", "--version"}, failingWriter{syscall.EPIPE}, &stderr)
	if code != exitOK {
		t.Errorf("writing to a closed pipe: exit code %d with %q, want 0", code, &stderr)
	}
}
