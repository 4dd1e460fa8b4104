package commands

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestStatusShowsQueuedWithdrawals(t *testing.T) {
	status := control.AbuseIPDBStatus{WithdrawalProblem: "daily rate limit reached", NextWithdrawal: fixedNow}
	for i := range byte(7) {
		status.Withdrawals = append(status.Withdrawals, netip.AddrFrom4([4]byte{192, 0, 2, i}))
	}

	var lastLine string
	printAbuseIPDBStatus(&status, func(_, format string, args ...any) { lastLine = fmt.Sprintf(format, args...) })

	want := "7 withdrawals queued: 192.0.2.0, 192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4 and 2 more " +
		"(see mxshieldctl status -o json); next attempt at " + formatTime(fixedNow) + ": daily rate limit reached"
	if lastLine != want {
		t.Errorf("last line = %q, want %q", lastLine, want)
	}
}
