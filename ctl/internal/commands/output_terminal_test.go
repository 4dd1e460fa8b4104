package commands

import (
	"bytes"
	"slices"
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

// A narrowTerminal collects output, and is 60 columns wide.
type narrowTerminal struct{ bytes.Buffer }

func (*narrowTerminal) Columns() int { return 60 }

func TestOnlyProseIsWrappedForTerminal(t *testing.T) {
	socket := serveHostileAgent(t)
	for command, wantWrapped := range map[string]bool{
		"status":          true,
		"why 192.0.2.7":   true,
		"why --help":      true,
		"check":           true, // an error with a long hint
		"status -o json":  false,
		"status --check":  false,
		"list -o json":    false,
		"completion bash": false,
	} {
		var terminal narrowTerminal
		var pipe bytes.Buffer
		args := append([]string{"mxshieldctl", "--socket", socket}, strings.Fields(command)...)

		run(t.Context(), args, &terminal, &terminal)
		run(t.Context(), args, &pipe, &pipe)

		if isWrapped := terminal.String() != pipe.String(); isWrapped != wantWrapped {
			t.Errorf("%s: wrapped = %t, want %t:\n%s", command, isWrapped, wantWrapped, &terminal)
		}
		if !slices.Equal(strings.Fields(terminal.String()), strings.Fields(pipe.String())) {
			t.Errorf("%s: the terminal got\n%s\nwant the words of\n%s", command, &terminal, &pipe)
		}
	}
}
