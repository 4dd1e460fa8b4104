package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestFirewallWaitsForTheEndOfTheMessage(t *testing.T) {
	for name, tt := range map[string]struct {
		next maillog.Event
		want string
	}{
		"Postfix delivers it":      {maillog.Event{MTA: maillog.Postfix, Kind: maillog.Recipient}, firewalled},
		"Postfix ends the session": {maillog.Event{MTA: maillog.Postfix, Kind: maillog.Disconnect}, firewalled},
		"Postfix accepts it":       {maillog.Event{MTA: maillog.Postfix, Kind: maillog.Delivered}, blocked},
		"Exim delivers one copy":   {maillog.Event{MTA: maillog.Exim, Kind: maillog.Recipient}, blocked},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvents(maillog.UnknownRecipient, 60)
			f.receiveOtherMail(10)
			f.logEvents(maillog.UnknownRecipient, 1)

			f.logForLedger(tt.next)
			f.answerLookups(f.wait(time.Second))
			f.wantState(client, tt.want)
		})
	}
}

func TestFirewallNeedsOtherMailFromTheInternet(t *testing.T) {
	for name, tt := range map[string]struct {
		kind       maillog.Kind
		from, want string
	}{
		"mail":                {maillog.Delivered, "198.51.100.1", firewalled},
		"connections":         {maillog.Connect, "198.51.100.1", blocked},
		"mail from the LAN":   {maillog.Delivered, "192.168.0.1", blocked},
		"mail from localhost": {maillog.Delivered, "127.0.0.1", blocked},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvents(maillog.UnknownRecipient, 60)
			f.logVerifiedNameOf("198.51.100.2")

			f.logForLedger(maillog.Event{Kind: tt.kind, Source: addr(tt.from), Count: 10})
			f.logEvents(maillog.UnknownRecipient, 1)
			f.settle()
			f.wantState(client, tt.want)
		})
	}
}
