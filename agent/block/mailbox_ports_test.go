package block

import (
	"testing"
	"time"
)

// TestOlderManualBlocksLeaveMailboxPortsOpen checks that only manual blocks created before ShieldMailboxes leave the
// mailbox ports open. Later manual blocks and all brute force blocks close them.
func TestOlderManualBlocksLeaveMailboxPortsOpen(t *testing.T) {
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink})
	upgrade := t0.Add(time.Hour)
	later := t0.Add(2 * time.Hour)
	mustApply(t, tab, manualBlock("198.18.0.1", t0.Add(24*time.Hour)), t0)
	mustApply(t, tab, autoBlock("198.18.0.2", AuthBrute, 24*time.Hour, t0), t0)
	mustApply(t, tab, autoBlock("198.18.0.3", Dictionary, 24*time.Hour, t0), t0)
	mustApply(t, tab, manualBlock("198.18.0.4", later.Add(24*time.Hour)), later)

	tab.ShieldMailboxes(upgrade)
	mustResync(t, tab, sink, later)

	// In the kernel, ScopeSubmission stands for all SMTP ports without the mailbox ports.
	wantKernelScope(t, sink, "198.18.0.1", later, ScopeSubmission)
	wantKernelScope(t, sink, "198.18.0.2", later, ScopeAll)
	wantKernelScope(t, sink, "198.18.0.3", later, ScopeMX)
	wantKernelScope(t, sink, "198.18.0.4", later, ScopeAll)
	wantDecidedScope(t, tab, "198.18.0.1", later, ScopeAll)
}
