package score

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An outageSite is a server whose mailboxes 1 to 20 have had mail, each from the client with the same number.
type outageSite struct {
	*server
	lastQuiet int
}

func newOutageSite() *outageSite {
	site := &outageSite{server: newServer(), lastQuiet: 1000}
	site.repeat(20, time.Minute, func(i int) { site.deliverToMailbox(nthAddr(i+1), i+1) })
	return site
}

func (site *outageSite) reject(from netip.Addr, address uint64) {
	site.observe(maillog.Event{
		Kind:          maillog.UnknownRecipient,
		Source:        from,
		User:          address,
		UnknownDomain: uint32(address),
	})
	site.wait(time.Second)
}

// deliverInDomain delivers a message to a mailbox, with an event that names its domain.
func (site *outageSite) deliverInDomain(domain, mailbox int) {
	address := addressAt(domain, mailbox)
	site.observe(maillog.Event{
		Kind:            maillog.Recipient,
		Source:          nthAddr(20),
		User:            nameHash(mailbox),
		OrigRecipient:   address,
		DeliveredDomain: uint32(address),
	})
}

// lose rejects mailboxes 1 to n, for the given number of clients from firstClient on.
func (site *outageSite) lose(n, firstClient, clients int) {
	for i := range n {
		site.reject(nthAddr(firstClient+i%clients), addressAt(ownDomain, i+1))
	}
}

// excuses reports whether the rejection of a mailbox without recent mail is taken for the server's fault.
func (site *outageSite) excuses(domain int) bool {
	site.lastQuiet++
	site.reject(src, addressAt(domain, site.lastQuiet))
	return site.last.IsServerFault && site.last.Penalty == 0 && !site.last.Recipient.IsMiss()
}

func TestUserTableOutage(t *testing.T) {
	const known, unknown = 1, 500 // numbers of the first client of each kind
	begin := func(s *outageSite) { s.lose(5, known, 3) }
	deliver := func(s *outageSite) { s.deliverInDomain(ownDomain, 20) }

	for _, tt := range []struct {
		name     string
		play     func(*outageSite)
		wantDown bool
	}{
		{"three known clients lose five recipients", begin, true},
		{"two known clients", func(s *outageSite) { s.lose(10, known, 2) }, false},
		{"unknown clients", func(s *outageSite) { s.lose(10, unknown, 10) }, false},
		{"four recipients", func(s *outageSite) {
			s.lose(4, known, 4)
			s.lose(4, known+4, 4)
		}, false},
		{"bots were the first to be denied the recipients", func(s *outageSite) {
			s.lose(5, unknown, 5)
			begin(s)
		}, true},
		{"a quiet night", func(s *outageSite) {
			begin(s)
			s.wait(12 * time.Hour)
		}, true},
		{"a delivery", func(s *outageSite) {
			begin(s)
			deliver(s)
		}, false},
		{"a delivery in another domain", func(s *outageSite) {
			begin(s)
			s.deliverInDomain(ownDomain+1, 30)
		}, true},
		{"a delivery whose domain is not known", func(s *outageSite) {
			begin(s)
			s.deliverToMailbox(nthAddr(20), 20)
		}, false},
		{"known bots repeat deleted mailboxes after a delivery", func(s *outageSite) {
			s.lose(5, unknown, 1)
			deliver(s)
			begin(s)
		}, false},
		{"a second outage after the recipients have had mail", func(s *outageSite) {
			begin(s)
			s.repeat(5, time.Second, func(i int) { s.deliverToMailbox(nthAddr(20), i+1) })
			begin(s)
		}, true},
		{"a restart", func(s *outageSite) {
			begin(s)
			s.restart(t)
		}, true},
		{"a restart amid the evidence", func(s *outageSite) {
			s.lose(5, known, 2)
			s.restart(t)
			s.lose(1, known+2, 1)
		}, true},
		{"known bots repeat deleted mailboxes after a restart", func(s *outageSite) {
			s.lose(5, unknown, 1)
			deliver(s)
			s.restart(t)
			begin(s)
		}, false},
		{"known bots add tags to existing mailboxes", func(s *outageSite) {
			s.repeat(5, time.Second, func(i int) {
				address := addressAt(ownDomain, i+1)
				s.observe(maillog.Event{
					Kind:          maillog.UnknownRecipient,
					Source:        nthAddr(known + i),
					User:          address,
					UnknownDomain: uint32(address),
					IsVariant:     true,
				})
			})
		}, false},
		{"unknown bots try to prolong it", func(s *outageSite) {
			begin(s)
			s.repeat(25, time.Hour, func(int) { s.lose(5, unknown, 5) })
		}, false},
		{"known clients write to a removed domain for a month", func(s *outageSite) {
			s.repeat(60, 12*time.Hour, func(int) { begin(s) })
		}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			site := newOutageSite()
			tt.play(site)

			wantEqual(t, "excuse in the domain", site.excuses(ownDomain), tt.wantDown)
			wantEqual(t, "excuse in another domain", site.excuses(ownDomain+1), false)

			notices := site.Notices(site.now)
			warns := len(notices) == 1 && strings.Contains(notices[0].Text, "their domain receives no mail")
			wantEqual(t, "warning of an outage", warns, tt.wantDown)
		})
	}
}

func TestUserTableOutageIsAnnouncedOnce(t *testing.T) {
	site := newOutageSite()

	site.lose(5, 1, 3)
	wantEqual(t, "notices at the start", len(site.DrainNotices()), 1)

	site.repeat(3, 2*time.Hour, func(int) { site.lose(20, 1, 20) })
	wantEqual(t, "further notices", len(site.DrainNotices()), 0)
}
