package score

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A mailMix describes how varied the mail of a source is.
type mailMix struct{ senderDomains, mailboxes, hours int }

// forwarderMix is varied enough for the exemption of a relay, which takes 12 sender domains, 12 mailboxes and 3 hours.
var forwarderMix = mailMix{senderDomains: 20, mailboxes: 20, hours: 6}

// relayMail makes src deliver just enough messages for a mix, evenly spaced.
func (srv *server) relayMail(mix mailMix) {
	const firstDomain, firstMailbox = 2000, 3000
	messages := max(mix.senderDomains, mix.mailboxes, mix.hours)
	pause := time.Duration(mix.hours) * time.Hour / time.Duration(messages)

	srv.repeat(messages, pause, func(i int) {
		domain := firstDomain + i%mix.senderDomains
		mailbox := firstMailbox + i%mix.mailboxes
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(domain)})
		srv.logRecipient(mailbox, mailbox)
	})
}

// logInUsers makes n different users log in from src.
func (srv *server) logInUsers(n int) {
	srv.repeat(n, time.Minute, func(i int) { srv.logInAs(i + 1) })
}

// attackForFiveMinutes makes src commit ten offences a second.
func (srv *server) attackForFiveMinutes(kind maillog.Kind) {
	srv.emit(kind, 3000, 100*time.Millisecond)
}

// restartWithOwnMX is like restart, but keeps the MX addresses. They are not saved; the agent looks them up again.
func (srv *server) restartWithOwnMX(t *testing.T) {
	own := srv.site.localMXHosts
	srv.restart(t)
	srv.site.localMXHosts = own
}

// TestSharedAddressIsExempt checks that an address with many users or a large share of the mail is not blocked for one
// attacker, and that a notice reports this. The exemption survives a restart and ends when the legitimate traffic
// stops.
func TestSharedAddressIsExempt(t *testing.T) {
	forwarder := func(srv *server) { srv.relayMail(mailMix{senderDomains: 40, mailboxes: 40, hours: 8}) }

	for _, tt := range []struct {
		name          string
		otherMessages int // from other sources
		setUp         func(srv *server)
		attack        maillog.Kind
		wantNotice    string // part of its text
	}{
		{
			name:          "a forwarding service",
			otherMessages: 2000,
			setUp:         forwarder,
			attack:        maillog.UnknownRecipient,
			wantNotice:    "mail from 12 or more sender domains",
		},
		{
			name:          "a forwarding service, with brute force from it",
			otherMessages: 2000,
			setUp:         forwarder,
			attack:        maillog.AuthFailure,
			wantNotice:    "mail from 12 or more sender domains",
		},
		{
			name:          "ten users log in",
			otherMessages: 2000,
			setUp:         func(srv *server) { srv.logInUsers(10) },
			attack:        maillog.AuthFailure,
			wantNotice:    "5 or more users logged in",
		},
		{
			name: "a load balancer, twenty messages after the start",
			setUp: func(srv *server) {
				srv.relayMail(mailMix{senderDomains: 1, mailboxes: 1, hours: 1})
				srv.repeat(20, time.Second, func(int) { srv.deliverToMailbox(src, 1) })
			},
			attack:     maillog.UnknownRecipient,
			wantNotice: "of the mail accepted",
		},
		{
			name:          "an eighth of the mail, over the day, to nine mailboxes",
			otherMessages: 700,
			setUp: func(srv *server) {
				srv.repeat(100, 10*time.Minute, func(i int) { srv.deliverToMailbox(src, i%9+1) })
			},
			attack:     maillog.UnknownRecipient,
			wantNotice: "of the mail accepted",
		},
		{
			name:          "an MX host of a local domain",
			otherMessages: 2000,
			setUp: func(srv *server) {
				invalid := netip.Addr{}
				mappedSrc := netip.MustParseAddr("::ffff:198.51.100.7")
				srv.SetOwnMX([]netip.Addr{invalid, mappedSrc})
			},
			attack:     maillog.UnknownRecipient,
			wantNotice: "MX host of a local domain",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			srv.addBackgroundMail(tt.otherMessages)
			tt.setUp(srv)
			srv.restartWithOwnMX(t)

			srv.attackForFiveMinutes(tt.attack)
			srv.wantOnlyExemptions(t, "after the attack")

			notices := srv.wantNotices(t, "after the exemption", 1)
			for _, part := range []string{src.String(), tt.wantNotice} {
				if !strings.Contains(notices[0].Text, part) {
					t.Errorf("the notice is %q, want it to contain %q", notices[0].Text, part)
				}
			}

			// The legitimate traffic stops, except for one user.
			srv.SetOwnMX(nil)
			srv.wait(12 * day)
			srv.addBackgroundMail(1000)
			srv.logInAs(1)

			srv.attackForFiveMinutes(tt.attack)
			if len(srv.blocks) == 0 {
				t.Errorf("12 days later, the source is still exempt, want a block; evidence: %s", srv.explain())
			}
		})
	}
}

// Each of these sources resembles a shared address, but lacks one of the conditions for an exemption.
func TestAddressThatIsNotSharedIsBlocked(t *testing.T) {
	for _, tt := range []struct {
		name          string
		otherMessages int // from other sources
		setUp         func(srv *server)
		attack        maillog.Kind
	}{
		{"a newsletter: many recipients, one sender", 2000, func(srv *server) {
			srv.relayMail(mailMix{senderDomains: 1, mailboxes: 40, hours: 8})
		}, maillog.UnknownRecipient},
		{"many senders, one mailbox", 2000, func(srv *server) {
			srv.relayMail(mailMix{senderDomains: 40, mailboxes: 1, hours: 8})
		}, maillog.UnknownRecipient},
		{"many senders, one mailing list", 2000, func(srv *server) {
			const listAlias, firstDomain, firstMember = 1, 2000, 3000
			for sender := range 40 {
				srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(firstDomain + sender)})
				for member := range 40 {
					srv.logRecipient(firstMember+member, listAlias)
				}
				srv.wait(12 * time.Minute)
			}
		}, maillog.UnknownRecipient},

		{"logins do not excuse port 25", 2000, func(srv *server) { srv.logInUsers(10) }, maillog.UnknownRecipient},
		{"only three users log in", 2000, func(srv *server) { srv.logInUsers(3) }, maillog.AuthFailure},

		{"an eighth of the mail, over the day, to a mailbox of its own", 700, func(srv *server) {
			srv.repeat(100, 10*time.Minute, func(int) { srv.deliverToMailbox(src, 1) })
		}, maillog.UnknownRecipient},
		{"two thirds of the mail, to a mailbox of its own", 700, func(srv *server) {
			srv.repeat(1400, time.Minute, func(int) { srv.deliverToMailbox(src, 1) })
		}, maillog.UnknownRecipient},
		{"an eighth of the mail, in two minutes", 700, func(srv *server) {
			srv.repeat(100, time.Second, func(int) { srv.deliverToMailbox(src, 1) })
		}, maillog.UnknownRecipient},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			srv.addBackgroundMail(tt.otherMessages)
			tt.setUp(srv)
			srv.restart(t)

			srv.attackForFiveMinutes(tt.attack)

			if len(srv.blocks) == 0 {
				t.Errorf("got no block, want one; evidence: %s", srv.explain())
			}
			wantEqual(t, "number of exemptions", len(srv.exempted), 0)
			srv.wantNotices(t, "after the block", 0)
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
	const total = 60_000 // messages, one a second
	const largeShare = total / 20
	for i := range uint32(total) {
		// A few hundred sources send mail, and those with low numbers send the most.
		number := uint64(rnd.ExpFloat64()*100) + 1
		k := sourceKey{hi: number}
		volume.add(k, 1, base+i, base+i)
		sent[k]++
	}

	for k, n := range sent {
		share := volume.shareOf(k, base+total)
		wantEqual(t, "total of messages", share.total, total)
		if n > largeShare && share.fromSource < n {
			t.Errorf("source %v: counted %d messages, want at least the %d that it sent", k, share.fromSource, n)
		}
		if limit := n + total/maxSourcesPerHour; share.fromSource > limit {
			t.Errorf("source %v sent %d messages: counted %d, want at most %d", k, n, share.fromSource, limit)
		}
	}
}

func TestRemoveMessageAffectsOnlyItsSource(t *testing.T) {
	const now = 1_000_000
	const twoHoursLater = now + 2*secondsPerHour
	sources := []sourceKey{{1, 0}, {1, 1}, {1, 2}}
	silentSource := sourceKey{1, 9}
	sent := []uint32{1, 2, 3} // by each source

	for _, tt := range []struct {
		removed   int // index of the source whose messages are removed
		want      []uint32
		wantTotal uint32
	}{
		{removed: 0, want: []uint32{0, 2, 3}, wantTotal: 5},
		{removed: 1, want: []uint32{1, 0, 3}, wantTotal: 4},
		{removed: 2, want: []uint32{1, 2, 0}, wantTotal: 3},
	} {
		var volume mailVolume
		for i, source := range sources {
			volume.add(source, sent[i], now, now)
		}

		for range sent[tt.removed] {
			volume.removeMessage(sources[tt.removed], now, now)
		}

		// These calls find no message to remove.
		volume.removeMessage(sources[tt.removed], now, now)
		volume.removeMessage(silentSource, now, now)
		volume.removeMessage(sources[2], twoHoursLater, twoHoursLater)

		for i, source := range sources {
			got := volume.shareOf(source, now)
			if got.fromSource != tt.want[i] || got.total != tt.wantTotal {
				t.Errorf("after removing the messages of source %d, source %d has %d of %d, want %d of %d",
					tt.removed, i, got.fromSource, got.total, tt.want[i], tt.wantTotal)
			}
		}
	}
}

// TestForgedSenderDomainsLoseExemption simulates a bot that looks like a forwarder because it forges many sender
// domains. It is blocked after an hour of nothing but unknown recipients, and from then on its sender domains no longer
// exempt it.
func TestForgedSenderDomainsLoseExemption(t *testing.T) {
	srv := newServerWithOtherSenders()
	srv.relayMail(forwarderMix)

	srv.emit(maillog.UnknownRecipient, 100, time.Second)
	srv.wantOnlyExemptions(t, "after 100 seconds of unknown recipients")

	srv.emit(maillog.UnknownRecipient, 1000, 5*time.Second)
	srv.wantBlocks(t, "after an hour of unknown recipients", 1)

	srv.now = srv.blocks[0].Until.Add(time.Hour)
	srv.addBackgroundMail(300)
	srv.relayMail(forwarderMix)
	srv.emit(maillog.UnknownRecipient, 200, time.Second)
	srv.wantBlocks(t, "after the bot has forged sender domains again", 2)
}

// TestExemptionToleratesClockSkew checks that a forwarder stays exempt if the clock of the logging host is a few
// minutes ahead.
func TestExemptionToleratesClockSkew(t *testing.T) {
	srv := newServerWithOtherSenders()
	srv.relayMail(forwarderMix)

	e := maillog.Event{
		Kind:          maillog.Recipient,
		Source:        src,
		User:          nameHash(1),
		OrigRecipient: addressAt(ownDomain, 1),
		Count:         1,
		Time:          srv.now.Add(200 * time.Second),
	}
	srv.Observe(&e, srv.now)
	srv.emit(maillog.UnknownRecipient, 300, noPause)
	srv.wantOnlyExemptions(t, "after a delivery that is dated in the future")
}
