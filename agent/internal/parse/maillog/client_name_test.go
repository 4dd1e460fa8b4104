package maillog

import (
	"testing"
	"time"
)

func TestOnlyVerifiedNamesCount(t *testing.T) {
	const (
		postfix  = "Mar  2 10:00:00 mx postfix/smtpd[7]: connect from "
		exim     = "2026-03-02 10:00:00 H="
		rejected = " F=<a@example.net> rejected RCPT <x@example.org>: Unrouteable address"
		sendmail = "Mar  2 10:00:00 mx sm-mta[7]: 622A1a00001000: from=<a@example.net>, size=0, class=0, nrcpts=0, " +
			"proto=ESMTP, daemon=MTA, relay="
	)
	for line, want := range map[string]bool{
		postfix + "out.example.net[192.0.2.7]":                   true,
		postfix + "unknown[192.0.2.7]":                           false,
		exim + "out.example.net (helo) [192.0.2.7]" + rejected:   true,
		exim + "(out.example.net) [192.0.2.7]" + rejected:        false,
		sendmail + "out.example.net [192.0.2.7]":                 true,
		sendmail + "out.example.net [192.0.2.7] (may be forged)": false,
		sendmail + "root@[192.0.2.7]":                            false,
	} {
		var e Event
		if !New(Options{}).Parse([]byte(line), time.Now(), &e) {
			t.Errorf("%q is no event, want one", line)
		} else if e.HasVerifiedName != want {
			t.Errorf("%q: HasVerifiedName = %t, want %t", line, e.HasVerifiedName, want)
		}
	}
}
