//go:build linux

package e2e

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file has the checks that many scenarios share.

// Exit codes of mxshield-agent.
const (
	agentExitFailed     = 1
	agentExitUsage      = 2 // also for an invalid config
	agentExitRunning    = 3 // another agent is running
	agentExitPermission = 4
)

// Exit codes of mxshieldctl.
const (
	ctlExitFailed   = 1
	ctlExitUsage    = 2
	ctlExitRejected = 4
)

// mustSucceed ends the test if a setup step has failed.
func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// readFile returns the contents of a file, and ends the test if it cannot read it.
func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	mustSucceed(t, err)
	return string(b)
}

// containsAll reports whether text contains each of parts.
func containsAll(text string, parts ...string) bool {
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}

// expectContains checks that text contains each of parts. The failure message refers to text as what.
func expectContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s: want %q in:\n%s", what, part, text)
		}
	}
}

// expectLacks checks that text contains none of parts. The failure message refers to text as what.
func expectLacks(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			t.Errorf("%s: want no %q in:\n%s", what, part, text)
		}
	}
}

// expectPrefix checks that text begins with prefix. The failure message refers to text as what.
func expectPrefix(t *testing.T, what, text, prefix string) {
	t.Helper()
	if !strings.HasPrefix(text, prefix) {
		t.Errorf("%s: want %q at the start of:\n%s", what, prefix, text)
	}
}

// expectCtl runs mxshieldctl, and checks that it exits with wantCode and that its output contains wantText.
func (r *rig) expectCtl(wantCode int, wantText string, args ...string) {
	r.t.Helper()
	out, code := r.ctl(args...)

	command := "mxshieldctl " + strings.Join(args, " ")
	if code != wantCode {
		r.t.Errorf("%s: exit code %d, want %d\n%s", command, code, wantCode, out)
	}
	expectContains(r.t, command, out, wantText)
}

// expectNoWarnings checks that the agent's status has no warning.
func (r *rig) expectNoWarnings() {
	r.t.Helper()
	if warnings := r.status().Warnings; len(warnings) > 0 {
		r.t.Errorf("%s has the warnings %q, want none", r.host.Name(), warnings)
	}
}

// expectNoBlockEntry checks that the why command shows no block of any of the sources. It sends no packets.
func (r *rig) expectNoBlockEntry(when string, sources ...netip.Addr) {
	r.t.Helper()
	for _, a := range sources {
		if w := r.why(a); w.Decision.Drop {
			r.t.Errorf("%s: %s is blocked, want no block: %s", when, a, w.Words)
		}
	}
}

// expectNotBlocked checks that none of the sources is blocked, and that each can connect to port 25.
func (r *rig) expectNotBlocked(when string, sources ...netip.Addr) {
	r.t.Helper()
	for _, a := range sources {
		if r.why(a).Decision.Drop {
			r.t.Errorf("%s: %s is blocked, want no block:\n%s", when, a, r.mustCtl("why", a.String()))
		} else if r.connectTimesOut(a, mxAddr) {
			r.t.Errorf("%s: %s is dropped on port 25, want it to connect:\n%s", when, a, r.mustCtl("why", a.String()))
		}
	}
}

// expectDroppedOnlyOnMX checks that the source is dropped on port 25, but not on the submission port.
func (r *rig) expectDroppedOnlyOnMX(source netip.Addr) {
	r.t.Helper()
	if !r.connectTimesOut(source, mxAddr) {
		r.t.Errorf("%s reaches port 25, want it to be dropped", source)
	}
	if r.connectTimesOut(source, submissionAddr) {
		r.t.Errorf("%s is dropped on the submission port, want it to connect", source)
	}
}

// expectCause checks that w describes a block with the given cause.
func expectCause(t *testing.T, w control.Why, want block.Cause) {
	t.Helper()
	if by := w.Decision.By; by == nil || by.Cause != want {
		t.Errorf("the deciding entry is %+v, want a block with the cause %v: %s", by, want, w.Words)
	}
}

// expectScope checks that w describes a block with the given scope.
func expectScope(t *testing.T, w control.Why, want block.Scope) {
	t.Helper()
	if got := w.Decision.Scope; got != want {
		t.Errorf("the block has the scope %v, want %v: %s", got, want, w.Words)
	}
}
