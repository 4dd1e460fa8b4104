//go:build linux

package e2e

import (
	"bufio"
	"context"
	"net/netip"
	"net/url"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// maxStormSessions is the most sessions that a storm may get before it is dropped. 500 make a storm, and the others
// allow for the time that the agent takes to read the log.
const maxStormSessions = 550

// TestStormStaysBlockedAfterItsFirstTrial has an unknown client connect and hang up until it is blocked, and continue
// in its first trial. The trial must fail, so that the client is dropped again.
func TestStormStaysBlockedAfterItsFirstTrial(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t) // a trial admits about eight sessions a second, so a storm in it takes over a minute
	fast := buildWithTimeScale(t, probationTimeScale)
	r := newRig(t, lab.Options{Main: harness.StockPostfixSettings}, "big_senders: false\n")
	r.binDir = fast
	r.start()
	client := netip.MustParseAddr("198.18.1.1")

	// The storm causes a block. A dropped SYN schedules the trial, and is late enough to be a retry.
	beforeBlock := r.stormUntil(client, func(w control.Why) bool { return w.Decision.Drop })
	w := r.awaitBlock(client)
	expectContains(t, "the rules of the block", w.Rules(), "storm")
	time.Sleep(5 * time.Minute / probationTimeScale)
	if !r.connectTimesOut(client, mxAddr) {
		t.Fatal("the client can connect after its block, want it to be dropped")
	}

	// Only the first pause is scaled, because a scaled trial would expire before it has admitted a whole storm. The
	// restart also clears the agent's counts of sessions, as the 15 minutes of a real pause do.
	r.mustStop()
	r.binDir = binDir
	r.start()
	r.awaitTrial(client)

	// The storm continues in the trial.
	inTrial := r.stormUntil(client, func(w control.Why) bool {
		return w.Probation != nil && w.Probation.LastOutcome == "failed"
	})
	t.Logf("Postfix served %d sessions before the block and %d in the trial", beforeBlock, inTrial)
	if inTrial == 0 || inTrial > maxStormSessions {
		t.Errorf("Postfix served %d sessions in the trial, want 1 to %d", inTrial, maxStormSessions)
	}

	why := r.mustCtl("why", "--long", client.String())
	expectContains(t, "why", why, "is BLOCKED", "Its last trial failed", "1 trial so far")
	if t.Failed() {
		return
	}

	// One SYN proves nothing, because a trial begins with a retransmitted one.
	if !lab.ConnectTimesOut(t.Context(), r.topology.Net, client, mxAddr, 2500*time.Millisecond) {
		t.Error("the client can connect after its failed trial, want it to be dropped")
	}
}

// stormUntil connects to port 25 and hangs up, until isDone accepts what the agent reports about the client, or Postfix
// has served more than maxStormSessions. It returns the number of sessions that Postfix has served.
func (r *rig) stormUntil(from netip.Addr, isDone func(control.Why) bool) int {
	r.t.Helper()
	const timeout = 4 * time.Minute // at a lower rate, the sessions would be no storm
	sessionLine := " connect from unknown[" + from.String() + "]"
	earlier := countLines(r.t, r.mta.LogPath(), sessionLine)

	for start := time.Now(); ; r.connectAndHangUp(from) {
		var w control.Why
		mustSucceed(r.t, r.client().Get(r.t.Context(), "/v1/why", url.Values{"prefix": {from.String()}}, &w))

		served := countLines(r.t, r.mta.LogPath(), sessionLine) - earlier
		if isDone(w) || served > maxStormSessions {
			return served
		}
		if time.Since(start) > timeout {
			r.t.Fatalf("Postfix served %d sessions in %s, want enough for a storm: %s", served, timeout, w.Parole)
		}
	}
}

// connectAndHangUp connects to port 25, and closes the connection after the greeting. If its SYN is dropped, it gives
// up long before the retransmission.
func (r *rig) connectAndHangUp(from netip.Addr) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 50*time.Millisecond)
	defer cancel()

	conn, err := r.topology.Net.Dial(ctx, from, mxAddr)
	if err != nil {
		return
	}
	defer conn.Close()

	mustSucceed(r.t, conn.SetReadDeadline(time.Now().Add(shortTimeouts.Reply)))
	_, _ = bufio.NewReader(conn).ReadString('\n') // a block can take effect before the greeting
}
