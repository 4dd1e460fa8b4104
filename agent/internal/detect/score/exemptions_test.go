package score

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// relayMail makes src deliver mail from the given number of sender domains to the given number of recipients, spread
// over the given hours.
func (x *server) relayMail(senders, recipients, hours int) {
	n := max(senders, recipients, hours)
	x.repeat(n, time.Duration(hours)*time.Hour/time.Duration(n), func(i int) {
		x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(2000 + i%senders)})
		x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(3000 + i%recipients), OrigRecipient: addressAt(ownDomain, 3000+i%recipients)})
	})
}

// TestSharedAddressIsExempt checks that an address with many users or a large share of the mail is not blocked for one
// attacker, and that a notice reports this. The exemption survives a restart and ends when the legitimate traffic
// stops.
func TestSharedAddressIsExempt(t *testing.T) {
	for _, c := range []struct {
		name       string
		others     int // messages from other sources
		setUp      func(x *server)
		attack     maillog.Kind
		wantNotice string // expected substring of the notice; empty if the source is blocked
	}{
		{"a forwarding service", 2000, func(x *server) { x.relayMail(40, 40, 8) }, maillog.UnknownRecipient, "mail from 12 or more sender domains"},
		{"... with brute force from it", 2000, func(x *server) { x.relayMail(40, 40, 8) }, maillog.AuthFailure, "mail from 12 or more sender domains"},
		{"a newsletter: many recipients, one sender", 2000, func(x *server) { x.relayMail(1, 40, 8) }, maillog.UnknownRecipient, ""},
		{"many senders, one mailbox", 2000, func(x *server) { x.relayMail(40, 1, 8) }, maillog.UnknownRecipient, ""},
		{"ten users log in", 2000, func(x *server) { x.repeat(10, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.AuthFailure, "5 or more users logged in"},
		{"... with a dictionary attack from it", 2000, func(x *server) { x.repeat(10, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.UnknownRecipient, ""},
		{"three users log in", 2000, func(x *server) { x.repeat(3, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.AuthFailure, ""},
		{"a load balancer, twenty messages after the start", 0, func(x *server) { x.relayMail(1, 1, 1); x.repeat(20, time.Second, func(int) { x.deliver(src, 1) }) }, maillog.UnknownRecipient, "of the mail accepted"},
		{"an eighth of the mail, over the day", 700, func(x *server) { x.repeat(100, 10*time.Minute, func(i int) { x.deliver(src, i%9+1) }) }, maillog.UnknownRecipient, "of the mail accepted"},
		{"... to a mailbox of its own", 700, func(x *server) { x.repeat(100, 10*time.Minute, func(int) { x.deliver(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"two thirds of the mail, to a mailbox of its own", 700, func(x *server) { x.repeat(1400, time.Minute, func(int) { x.deliver(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"many senders, one mailing list", 2000, func(x *server) {
			x.repeat(40, 12*time.Minute, func(i int) {
				x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(2000 + i)})
				for recipient := range 40 {
					x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(3000 + recipient), OrigRecipient: addressAt(ownDomain, 1)})
				}
			})
		}, maillog.UnknownRecipient, ""},
		{"an eighth of the mail, in two minutes", 700, func(x *server) { x.repeat(100, time.Second, func(int) { x.deliver(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"an MX host of a local domain", 2000, func(x *server) { x.SetOwnMX([]netip.Addr{{}, netip.MustParseAddr("::ffff:198.51.100.7")}) }, maillog.UnknownRecipient, "MX host of a local domain"},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.addBackgroundMail(c.others)
			c.setUp(x)
			own := x.site.localMXHosts
			x.restart(t)
			x.site.localMXHosts = own // MX addresses are not saved; the agent looks them up again
			x.emit(c.attack, 3000, 100*time.Millisecond)
			if (len(x.blocks) == 0) != (c.wantNotice != "") || (len(x.exempted) == 0) != (c.wantNotice == "") {
				t.Fatalf("%d blocks, %d exemptions: %s", len(x.blocks), len(x.exempted), x.explain())
			}
			notices := x.Notices(x.now)
			isNew := x.DrainNotices()
			if c.wantNotice == "" {
				if len(notices)+len(isNew) > 0 {
					t.Errorf("unexpected notices: %+v %+v", notices, isNew)
				}
				return
			}
			if len(notices) != 1 || len(isNew) != 1 || !strings.Contains(notices[0].Text, c.wantNotice) || !strings.Contains(notices[0].Text, src.String()) {
				t.Errorf("active notices %+v, new notices %+v", notices, isNew)
			}
			x.SetOwnMX(nil)
			x.wait(12 * 24 * time.Hour)
			x.addBackgroundMail(1000)
			x.login(1, true)
			x.emit(c.attack, 3000, 100*time.Millisecond)
			if len(x.blocks) == 0 {
				t.Errorf("the exemption did not expire: %s", x.explain())
			}
		})
	}
}

// TestMailShareEstimateHasBoundedError checks that a large share is never underestimated, and that no share is
// overestimated by more than 1/64 of all mail.
func TestMailShareEstimateHasBoundedError(t *testing.T) {
	var s mailVolume
	rnd := rand.New(rand.NewPCG(3, 3))
	real := map[sourceKey]uint32{}
	base := unixSeconds(t0)
	const total = 60_000
	for i := range uint32(total) {
		k := sourceKey{hi: uint64(rnd.ExpFloat64()*100) + 1}
		s.add(k, 1, base+i, base+i)
		real[k]++
	}
	for k, n := range real {
		v := s.shareOf(k, base+total)
		if v.total != total || n > 3000 && v.fromSource < n || v.fromSource > n+total/maxSourcesPerHour {
			t.Errorf("%v sent %d of %d messages, counted %+v", k, n, total, v)
		}
	}
}

func TestRemoveMessageAffectsOnlyItsSource(t *testing.T) {
	const now = 1_000_000
	for removed := range 3 {
		var h mailVolume
		for i := range 3 {
			h.add(sourceKey{1, uint64(i)}, uint32(i+1), now, now)
		}
		for range removed + 2 { // one more than the source has sent
			h.removeMessage(sourceKey{1, uint64(removed)}, now, now)
		}
		h.removeMessage(sourceKey{1, 9}, now, now)           // a source without any messages
		h.removeMessage(sourceKey{1, 2}, now+7200, now+7200) // an hour without any messages
		for i := range 3 {
			want := uint32(i + 1)
			if i == removed {
				want = 0
			}
			if v := h.shareOf(sourceKey{1, uint64(i)}, now); v.fromSource != want || v.total != 6-uint32(removed+1) {
				t.Errorf("after removing the messages of source %d, source %d has %+v", removed, i, v)
			}
		}
	}
}

// TestForgedSenderDomainsLoseExemption simulates a bot that looks like a forwarder because it forges many sender
// domains. It is blocked after an hour of nothing but unknown recipients, and from then on its sender domains no longer
// exempt it.
func TestForgedSenderDomainsLoseExemption(t *testing.T) {
	x := newServer()
	x.addBackgroundMail(300)
	x.relayMail(20, 20, 6)
	x.emit(maillog.UnknownRecipient, 100, time.Second)
	if len(x.blocks) > 0 || len(x.exempted) == 0 {
		t.Fatalf("%d blocks, %d exemptions", len(x.blocks), len(x.exempted))
	}
	x.emit(maillog.UnknownRecipient, 1000, 5*time.Second)
	if len(x.blocks) != 1 {
		t.Fatalf("%d blocks", len(x.blocks))
	}
	x.now = x.blocks[0].Until.Add(time.Hour)
	x.addBackgroundMail(300)
	x.relayMail(20, 20, 6)
	x.emit(maillog.UnknownRecipient, 200, time.Second)
	if len(x.blocks) != 2 {
		t.Errorf("%d blocks", len(x.blocks))
	}
}

// TestExemptionToleratesClockSkew checks that a forwarder stays exempt if the clock of the logging host is a few
// minutes ahead.
func TestExemptionToleratesClockSkew(t *testing.T) {
	x := newServer()
	x.addBackgroundMail(300)
	x.relayMail(20, 20, 6)
	e := maillog.Event{
		Kind:          maillog.Recipient,
		Source:        src,
		User:          nameHash(1),
		OrigRecipient: addressAt(ownDomain, 1),
		Count:         1,
		Time:          x.now.Add(200 * time.Second),
	}
	x.Observe(&e, x.now)
	x.emit(maillog.UnknownRecipient, 300, 0)
	if len(x.blocks) > 0 || len(x.exempted) == 0 {
		t.Errorf("%d blocks, %d exemptions", len(x.blocks), len(x.exempted))
	}
}
