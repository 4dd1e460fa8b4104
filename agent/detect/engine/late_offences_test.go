package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// readAttack passes the lines of a dictionary attack that were logged at the given time.
func (f *fixture) readAttack(loggedAt time.Time) {
	for range 30 {
		f.step(Event{&maillog.Event{
			Kind:   maillog.UnknownRecipient,
			Source: addr(client),
			Time:   loggedAt,
			Count:  1,
			User:   f.newName(),
		}})
	}
}

func TestUnblockForgivesEarlierOffencesThatAreReadLater(t *testing.T) {
	f := newFixture(t)
	unblockedAt := f.now
	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear})
	f.wait(time.Minute)

	f.readAttack(unblockedAt.Add(-time.Second))
	f.wantNotBlocked(client)

	f.readAttack(unblockedAt)
	f.wantBlocked(client)
}

func TestLateUnblockLiftsBlockForEarlierOffences(t *testing.T) {
	for _, tt := range []struct {
		name        string
		unblocked   string
		attackAge   time.Duration
		wantBlocked bool
	}{
		{name: "address, earlier attack", unblocked: client + "/32", attackAge: 2 * time.Minute, wantBlocked: false},
		{name: "address, later attack", unblocked: client + "/32", attackAge: 0, wantBlocked: true},
		{name: "network, earlier attack", unblocked: "198.18.0.0/24", attackAge: 2 * time.Minute, wantBlocked: false},
		{name: "network, later attack", unblocked: "198.18.0.0/24", attackAge: 0, wantBlocked: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.readAttack(f.now.Add(-tt.attackAge))
			f.wantBlocked(client)

			// Only now does a peer's unblock of a minute ago arrive.
			at := f.now.Add(-time.Minute)
			unblock := block.Entry{Prefix: prefix(tt.unblocked), Kind: block.Clear, Since: at, Until: at}
			f.step(PeerEntries{unblock})

			f.wantBlockedIf(client, tt.wantBlocked)
		})
	}
}

// The node that made a block has seen the offences, and only it can tell whether they preceded the unblock.
func TestLateUnblockLeavesPeersBlock(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.UnknownRecipient, client)
	f.wait(2 * time.Minute)
	f.mergePeerBlock(block.Dictionary, 0)

	at := f.now.Add(-time.Minute)
	f.step(PeerEntries{{Prefix: prefix(client + "/32"), Kind: block.Clear, Since: at, Until: at}})
	f.wantBlocked(client)
}

func TestLateUnblockOfOneAddressLeavesBlockOfItsNetwork(t *testing.T) {
	const attacker = "2001:db8::bad"
	f := newFixture(t)
	f.repeatUntilBlocked(maillog.UnknownRecipient, attacker)
	f.wait(2 * time.Minute)

	at := f.now.Add(-time.Minute)
	f.step(PeerEntries{{Prefix: prefix("2001:db8::25/128"), Kind: block.Clear, Since: at, Until: at}})
	f.wantBlocked(attacker)
}

func TestOnlyUnblockForgivesEarlierOffences(t *testing.T) {
	for name, entry := range map[string]block.Entry{
		"lift":                       block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""),
		"removal from the allowlist": {Prefix: prefix(client + "/32"), Kind: block.Disallow},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.applyEntry(entry)
			f.wait(time.Minute)

			f.readAttack(f.now.Add(-2 * time.Minute))
			f.wantBlocked(client)
		})
	}
}

func TestUnblockDoesNotForgiveLinesWithoutTimestamp(t *testing.T) {
	f := newFixture(t)
	f.unblock(prefix(client+"/32"), 0)
	f.wait(time.Minute)

	f.readAttack(time.Time{})
	f.wantBlocked(client)
}

func TestUnblockByClockThatIsAheadDoesNotForgiveCurrentOffences(t *testing.T) {
	f := newFixture(t)
	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Since: f.now.Add(time.Hour)})
	f.wait(time.Minute)

	f.readAttack(f.now)
	f.wantBlocked(client)
}

func TestMailFromBeforeUnblockEarnsCredit(t *testing.T) {
	f := newFixture(t)
	f.unblock(prefix(client+"/32"), 0)

	f.step(f.completeEvent(maillog.Event{Kind: maillog.Delivered, Time: f.now.Add(-time.Minute)}))
	if !f.activity(addr(client)).HasAcceptedMail() {
		t.Error("the client has no mail credit, want that of its message")
	}
}

// The time of the client's last offence says nothing about these blocks.
func TestLateUnblockLeavesBlocksThatAreNotForClientsScore(t *testing.T) {
	const offender = "198.18.0.0" // the first address of the network
	network := prefix(offender + "/24")
	for name, entry := range map[string]block.Entry{
		"manual":  {Prefix: prefix(offender + "/32"), Cause: block.Manual},
		"network": {Prefix: network, Cause: block.Dictionary},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvent(maillog.UnknownRecipient, offender)
			f.wait(2 * time.Minute)
			f.addBlock(entry)

			at := f.now.Add(-time.Minute)
			f.step(PeerEntries{{Prefix: network, Kind: block.Clear, Since: at, Until: at}})
			f.wantBlocked(offender)
		})
	}
}
