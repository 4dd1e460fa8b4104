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
func (srv *server) relayMail(senders, recipients, hours int) {
	n := max(senders, recipients, hours)
	srv.repeat(n, time.Duration(hours)*time.Hour/time.Duration(n), func(i int) {
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(2000 + i%senders)})
		srv.logRecipient(3000+i%recipients, 3000+i%recipients)
	})
}

// TestSharedAddressIsExempt checks that an address with many users or a large share of the mail is not blocked for one
// attacker, and that a notice reports this. The exemption survives a restart and ends when the legitimate traffic
// stops.
func TestSharedAddressIsExempt(t *testing.T) {
	relay := func(senders, recipients int) func(*server) {
		return func(srv *server) { srv.relayMail(senders, recipients, 8) }
	}
	logins := func(users int) func(*server) {
		return func(srv *server) { srv.repeat(users, time.Minute, func(i int) { srv.login(i+1, true) }) }
	}
	messages := func(n, mailboxes int, pause time.Duration) func(*server) {
		return func(srv *server) { srv.repeat(n, pause, func(i int) { srv.deliver(src, i%mailboxes+1) }) }
	}
	loadBalancer := func(srv *server) {
		srv.relayMail(1, 1, 1)
		messages(20, 1, time.Second)(srv)
	}
	mailingList := func(srv *server) {
		srv.repeat(40, 12*time.Minute, func(i int) {
			srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(2000 + i)})
			for recipient := range 40 {
				srv.logRecipient(3000+recipient, 1)
			}
		})
	}
	ownMX := func(srv *server) { srv.SetOwnMX([]netip.Addr{{}, netip.MustParseAddr("::ffff:198.51.100.7")}) }

	const (
		dictionary = maillog.UnknownRecipient
		bruteForce = maillog.AuthFailure

		asRelay       = "mail from 12 or more sender domains"
		asOffice      = "5 or more users logged in"
		asMajorSender = "of the mail accepted"
	)
	for _, tt := range []struct {
		name       string
		others     int // messages from other sources
		setUp      func(srv *server)
		attack     maillog.Kind
		wantNotice string // expected substring of the notice; empty if the source is blocked
	}{
		{"a forwarding service", 2000, relay(40, 40), dictionary, asRelay},
		{"... with brute force from it", 2000, relay(40, 40), bruteForce, asRelay},
		{"a newsletter: many recipients, one sender", 2000, relay(1, 40), dictionary, ""},
		{"many senders, one mailbox", 2000, relay(40, 1), dictionary, ""},
		{"many senders, one mailing list", 2000, mailingList, dictionary, ""},

		{"ten users log in", 2000, logins(10), bruteForce, asOffice},
		{"... with a dictionary attack from it", 2000, logins(10), dictionary, ""},
		{"three users log in", 2000, logins(3), bruteForce, ""},

		{"a load balancer, twenty messages after the start", 0, loadBalancer, dictionary, asMajorSender},
		{"an eighth of the mail, over the day", 700, messages(100, 9, 10*time.Minute), dictionary, asMajorSender},
		{"... to a mailbox of its own", 700, messages(100, 1, 10*time.Minute), dictionary, ""},
		{"two thirds of the mail, to a mailbox of its own", 700, messages(1400, 1, time.Minute), dictionary, ""},
		{"an eighth of the mail, in two minutes", 700, messages(100, 1, time.Second), dictionary, ""},

		{"an MX host of a local domain", 2000, ownMX, dictionary, "MX host of a local domain"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			srv.addBackgroundMail(tt.others)
			tt.setUp(srv)

			own := srv.site.localMXHosts
			srv.restart(t)
			srv.site.localMXHosts = own // MX addresses are not saved; the agent looks them up again

			srv.emit(tt.attack, 3000, 100*time.Millisecond)
			isExempt := tt.wantNotice != ""
			if (len(srv.blocks) == 0) != isExempt || (len(srv.exempted) > 0) != isExempt {
				t.Fatalf("got %d blocks and %d exemptions, want exempt: %t; evidence: %s",
					len(srv.blocks), len(srv.exempted), isExempt, srv.explain())
			}

			if !isExempt {
				srv.wantNotices(t, "after the block", 0)
				return
			}
			text := srv.wantNotices(t, "after the exemption", 1)[0].Text
			if !strings.Contains(text, tt.wantNotice) || !strings.Contains(text, src.String()) {
				t.Errorf("the notice is %q, want it to contain %s and %q", text, src, tt.wantNotice)
			}

			// The legitimate traffic stops.
			srv.SetOwnMX(nil)
			srv.wait(12 * day)
			srv.addBackgroundMail(1000)
			srv.login(1, true)
			srv.emit(tt.attack, 3000, 100*time.Millisecond)
			if len(srv.blocks) == 0 {
				t.Errorf("12 days later, the source is still exempt, want a block; evidence: %s", srv.explain())
			}
		})
	}
}

// wantNotices ends the test unless there are n notices, all of them new. It returns them.
func (srv *server) wantNotices(t *testing.T, when string, n int) []Notice {
	t.Helper()
	active := srv.Notices(srv.now)
	raised := srv.DrainNotices()
	if len(active) != n || len(raised) != n {
		t.Fatalf("%s: got the active notices %+v and the new notices %+v, want %d of each", when, active, raised, n)
	}
	return active
}

// wantOnlyExemptions ends the test unless there have been verdicts, and all were on exempt sources.
func (srv *server) wantOnlyExemptions(t *testing.T, when string) {
	t.Helper()
	srv.wantBlocks(t, when, 0)
	if len(srv.exempted) == 0 {
		t.Fatalf("%s: got no verdict, want an exemption; evidence: %s", when, srv.explain())
	}
}

// TestMailShareEstimateHasBoundedError checks that a large share is never underestimated, and that no share is
// overestimated by more than 1/64 of all mail.
func TestMailShareEstimateHasBoundedError(t *testing.T) {
	var volume mailVolume
	rnd := rand.New(rand.NewPCG(3, 3))
	sent := map[sourceKey]uint32{}
	base := unixSeconds(t0)
	const total = 60_000
	for i := range uint32(total) {
		k := sourceKey{hi: uint64(rnd.ExpFloat64()*100) + 1}
		volume.add(k, 1, base+i, base+i)
		sent[k]++
	}

	for k, n := range sent {
		share := volume.shareOf(k, base+total)
		wantEqual(t, "total of messages", share.total, total)
		if n > 3000 && share.fromSource < n {
			t.Errorf("source %v: counted %d messages, want at least the %d that it sent", k, share.fromSource, n)
		}
		if limit := n + total/maxSourcesPerHour; share.fromSource > limit {
			t.Errorf("source %v sent %d messages: counted %d, want at most %d", k, n, share.fromSource, limit)
		}
	}
}

func TestRemoveMessageAffectsOnlyItsSource(t *testing.T) {
	const now = 1_000_000
	for removed := range 3 {
		var volume mailVolume
		for i := range 3 {
			volume.add(sourceKey{1, uint64(i)}, uint32(i+1), now, now)
		}

		for range removed + 2 { // one more than the source has sent
			volume.removeMessage(sourceKey{1, uint64(removed)}, now, now)
		}
		volume.removeMessage(sourceKey{1, 9}, now, now)           // a source without any messages
		volume.removeMessage(sourceKey{1, 2}, now+7200, now+7200) // an hour without any messages

		for i := range 3 {
			want := uint32(i + 1)
			if i == removed {
				want = 0
			}
			wantTotal := 6 - uint32(removed+1)
			got := volume.shareOf(sourceKey{1, uint64(i)}, now)
			if got.fromSource != want || got.total != wantTotal {
				t.Errorf("after removing the messages of source %d, source %d has %d of %d, want %d of %d",
					removed, i, got.fromSource, got.total, want, wantTotal)
			}
		}
	}
}

// TestForgedSenderDomainsLoseExemption simulates a bot that looks like a forwarder because it forges many sender
// domains. It is blocked after an hour of nothing but unknown recipients, and from then on its sender domains no longer
// exempt it.
func TestForgedSenderDomainsLoseExemption(t *testing.T) {
	srv := newServer()
	srv.addBackgroundMail(300)
	srv.relayMail(20, 20, 6)

	srv.emit(maillog.UnknownRecipient, 100, time.Second)
	srv.wantOnlyExemptions(t, "after 100 seconds of unknown recipients")

	srv.emit(maillog.UnknownRecipient, 1000, 5*time.Second)
	srv.wantBlocks(t, "after an hour of unknown recipients", 1)

	srv.now = srv.blocks[0].Until.Add(time.Hour)
	srv.addBackgroundMail(300)
	srv.relayMail(20, 20, 6)
	srv.emit(maillog.UnknownRecipient, 200, time.Second)
	srv.wantBlocks(t, "after the bot has forged sender domains again", 2)
}

// TestExemptionToleratesClockSkew checks that a forwarder stays exempt if the clock of the logging host is a few
// minutes ahead.
func TestExemptionToleratesClockSkew(t *testing.T) {
	srv := newServer()
	srv.addBackgroundMail(300)
	srv.relayMail(20, 20, 6)

	e := maillog.Event{
		Kind:          maillog.Recipient,
		Source:        src,
		User:          nameHash(1),
		OrigRecipient: addressAt(ownDomain, 1),
		Count:         1,
		Time:          srv.now.Add(200 * time.Second),
	}
	srv.Observe(&e, srv.now)
	srv.emit(maillog.UnknownRecipient, 300, 0)
	srv.wantOnlyExemptions(t, "after a delivery that is dated in the future")
}
