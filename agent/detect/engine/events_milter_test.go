package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Sendmail logs a message as accepted before a milter rejects it.
func TestMessageThatMilterRejectsEarnsNoCredit(t *testing.T) {
	const sendmail = "sm-mta[100]: 622C00Ab000100: "
	const accepted = "from=<a@example.net>, size=900, class=0, nrcpts=1, msgid=<1@example.net>, proto=ESMTP, " +
		"daemon=MTA, relay=[" + client + "]"

	for _, reply := range []string{
		"Spam message rejected",
		"Client host is listed in a DNSBL",
		"Service unavailable; Client host [" + client + "] blocked using bl.example",
		"Service unavailable; Sender address [a@example.net] blocked using dbl.example",
	} {
		f := newFixture(t)
		parser := maillog.New(maillog.Options{})
		f.parseAndLog(parser, sendmail+accepted)
		if !f.opts.History.Activity(addr(client), f.now).IsKnown() {
			t.Fatal("the client is unknown before the rejection, want it known for its message")
		}

		f.parseAndLog(parser, sendmail+"Milter: data, reject=554 5.7.1 "+reply)
		if f.opts.History.Activity(addr(client), f.now).IsKnown() {
			t.Errorf("the client is known after the reply %q, want it unknown", reply)
		}
	}
}
