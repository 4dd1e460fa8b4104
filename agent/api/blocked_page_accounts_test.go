package api_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The next trial comes sooner after a failed login of a real account. The page must not show that difference.
func TestOwnBlockDoesNotRevealWhetherAccountExists(t *testing.T) {
	synctest.Test(t, testOwnBlockDoesNotRevealAccount)
}

func testOwnBlockDoesNotRevealAccount(t *testing.T) {
	const guesser, account = "198.18.0.1", "anna@example.org"

	afterTrying := func(login string) (nextTrial time.Time, info control.OwnBlock) {
		agent := newPageAgent(t, agenttest.Config(func(c *config.Config) { c.Block.Probation = config.ProbationAll }))
		var attack agenttest.MailLog
		attack.Login(time.Now(), account, "198.18.9.1")
		for i := range 60 {
			attack.FailedLogin(time.Now(), fmt.Sprintf("user%d@example.org", i), guesser)
		}
		agent.ProcessLog(&attack)

		// The guesser gets a trial, and tries one name in it.
		time.Sleep(16 * time.Minute) // on the fake clock
		addr := netip.MustParseAddr(guesser)
		conn := trials.Connection{Peer: netip.AddrPortFrom(addr, 40000), Port: 25, Service: maillog.ServiceMX}
		for _, isOpen := range []bool{false, true} {
			attempt := engine.Attempt{Connection: conn, IsOpen: isOpen}
			agent.Engine.Step(&engine.Clock{Now: time.Now()}, attempt, new(engine.Effects))
		}
		var guess agenttest.MailLog
		guess.FailedLogin(time.Now(), login, guesser)
		agent.ProcessLog(&guess)

		agent.Engine.Step(&engine.Clock{Now: time.Now()}, engine.ConnectionsEnded{conn}, new(engine.Effects))
		probation, _ := agent.Engine.ProbationOf(addr, time.Now())
		info = ownBlock(t, agent, linkTo(agent, guesser))
		info.Now = time.Time{}
		info.Since = time.Time{}
		info.Until = time.Time{}
		return probation.Next, info
	}

	sooner, ofAccount := afterTrying(account)
	later, ofOtherName := afterTrying("nobody@example.org")
	if !sooner.Before(later) {
		t.Fatalf("the next trials are at %v and %v, want the first to be sooner", sooner, later)
	}
	if got, want := fmt.Sprintf("%+v", ofAccount), fmt.Sprintf("%+v", ofOtherName); got != want {
		t.Errorf("after a login of an account, the block is %s; want it as for another name, %s", got, want)
	}
}
