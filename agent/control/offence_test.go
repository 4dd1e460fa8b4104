package control

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestOffenceDescribesEveryCauseAndHidesSpamtraps(t *testing.T) {
	for _, c := range block.Causes() {
		if message := Offence(c, ""); message == Offence(block.NoCause, "") || strings.Contains(message, "trap") {
			t.Errorf("%s: %s", c, message)
		}
	}
	if Offence(block.Trap, "trap 1x") != Offence(block.Complaint, "complaint 20x") {
		t.Error("the description reveals a spamtrap hit")
	}
	if message := Offence(block.AuthBrute, GuessedAccount); !strings.Contains(message, "failed to log in to an account that is under attack") {
		t.Error(message)
	}
	if message := Offence(block.ProtocolAbuse, "spam 10x"); message != unwantedMailText {
		t.Error(message)
	}
}

// TestBlockDescriptionListsClosedPorts checks that the description includes the mailbox ports, which explains why a
// user cannot read mail.
func TestBlockDescriptionListsClosedPorts(t *testing.T) {
	now := time.Date(2026, 12, 24, 10, 0, 0, 0, time.Local)
	w := Why{Prefix: netip.MustParsePrefix("192.0.2.7/32"), Ports: []uint16{25, 465, 587, 143, 993}}
	w.Decision = block.Decision{
		Drop:  true,
		Scope: block.ScopeAll,
		Until: now.Add(time.Hour),
		By:    &block.Entry{Kind: block.Block, Prefix: w.Prefix, Cause: block.AuthBrute},
	}
	if got, want := w.DescribeBlock(now), "192.0.2.7 is BLOCKED on ports 25, 465, 587, 143 and 993 until 11:00 (1h left) because it repeatedly failed to log in"; got != want {
		t.Error(got)
	}
	w.Decision.By.Prefix = netip.MustParsePrefix("192.0.2.0/24")
	if got := w.DescribeBlock(now); !strings.Contains(got, "as part of 192.0.2.0/24") || !strings.HasSuffix(got, "because attacks came from several IP addresses in this network") {
		t.Error(got)
	}
}
