package mtareject

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A list stops blocking if the MTA accepts enough clients between their rejections, with and without dns.lists.
func TestExceptionsFromList(t *testing.T) {
	const usualDomain, exemptDomain = 1, 2
	for name, tt := range map[string]struct {
		rejected, accepted int
		domain             uint64
		isPostscreen       bool
		enforced           string
	}{
		"one client":         {rejected: 2, accepted: 1, domain: usualDomain, enforced: zenAndPBL},
		"two of 50":          {rejected: 50, accepted: 2, domain: usualDomain},
		"two of 51":          {rejected: 51, accepted: 2, domain: usualDomain, enforced: zenAndPBL},
		"domain, one of 100": {rejected: 100, accepted: 1, domain: exemptDomain},
		"domain, one of 101": {rejected: 101, accepted: 1, domain: exemptDomain, enforced: zenAndPBL},
		"postscreen":         {rejected: 9, accepted: 9, domain: exemptDomain, isPostscreen: true, enforced: zenAndPBL},
	} {
		for _, config := range []string{"", withZEN} {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, listNetwork(codeCSS, "198.18.0.0/15"))
				h.startWith(config)

				for i := range tt.rejected {
					a := clientAddr(i)
					rejection := maillog.Event{
						Kind:           maillog.DNSBLReject,
						Source:         a,
						DNSBLZone:      []byte(zenZone),
						FromPostscreen: tt.isPostscreen,
						OrigRecipient:  usualDomain,
					}
					h.tracker.Observe(&rejection, time.Now())
					if i < tt.accepted {
						h.acceptSession(a)
						delivery := maillog.Event{Kind: maillog.Recipient, Source: a, OrigRecipient: tt.domain}
						h.tracker.Observe(&delivery, time.Now())
						h.tracker.Observe(&rejection, time.Now())
					}
				}

				when := name + " " + config
				h.checkEnforced(when, tt.enforced)
				h.checkBlockCount(when, 0)
				h.checkNoProblem(when)
			})
		}
	}
}

func TestOneListedPartnerDoesNotSuspendList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		partner := clientAddr(1)
		h := newTestHost(t, listOnly(codeCSS, partner))
		h.known[partner] = true
		h.start()

		for range 10 {
			h.rejectSession(partner, zenZone)
			h.checkNoProblem("with one listed partner")
			time.Sleep(2 * time.Hour)
		}
	})
}

func TestFilterMakesNoExceptionsFromListOfMTA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listNothing)
		h.startWith(withZEN)
		h.logEximRejection(botAddr, zenZone)

		for i := range 5 {
			h.logPostfixRejection(clientAddr(i), byFilter, "")
			h.acceptSession(clientAddr(i))
			h.logPostfixRejection(clientAddr(i), byFilter, "")
		}
		h.checkEnforced("after a filter's exceptions", zenAndPBL)
	})
}
