package outcomes

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A firstMailing comes from a server that has no verified name and has never delivered mail, so it looks most like a
// bot. Its fields are exported so that fmt uses their String methods.
type firstMailing struct {
	site
	Server   server
	SiteMail int
	Retries  *retrySchedule

	Valid, Dead, PerMessage int
	IsSorted                bool // the dead recipients follow each other, as those of a closed department do
	IsGreylisted            bool
	BeginsWithTest          bool // one message to a valid recipient precedes the mailing
}

func randomFirstMailing(r *rand.Rand, deadPercent int) firstMailing {
	m := firstMailing{
		site:           randomSite(r).varied(r),
		Server:         oneOf(r, postfix, postfix, exim),
		SiteMail:       oneOf(r, 20_000, randomMailVolume(r)),
		Retries:        oneOf(r, postfixRetries, postfixRetries, eximRetries, opensmtpdRetries),
		Dead:           between(r, 6, 300),
		PerMessage:     oneOf(r, 1, 1, 50, 100),
		IsSorted:       oneIn(r, 6),
		BeginsWithTest: oneIn(r, 3),
	}
	m.Installed = oneOf(r, longAgo, atStart) // a later installation would miss the mailing
	m.Valid = max(1, m.Dead*(100-deadPercent)/deadPercent)
	m.IsGreylisted = m.Server == postfix && m.PerMessage == 1 && oneIn(r, 3)
	return m
}

// simulate calls prepare a day before the mailing.
func (m firstMailing) simulate(seed uint64, prepare func(*world)) (lost int, wasFirewalled bool) {
	r := rand.New(rand.NewPCG(seed, 7))
	list := slices.Insert(recipients(m.Valid, m.Valid, user), r.IntN(m.Valid), recipients(m.Dead, m.Dead, invented)...)
	if !m.IsSorted {
		shuffle(r, list)
	}

	s := scenario{siteSize: 20, isNameless: true}
	if m.IsGreylisted {
		s.siteSize = m.Valid
	}
	s.before = func(w *world) {
		m.receiveOtherMail(w, m.SiteMail)
		w.sleepUntil(start.Add(-day))
		prepare(w)
	}
	s.run = func(w *world) {
		w.stopAfter(m.Retries.lifetime + time.Hour)
		w.stopOnceDelivered(2 * time.Hour)
		w.watchFirewall(1, &wasFirewalled)
		if m.BeginsWithTest {
			w.deliver(w.client, m.Server, user(0))
		}

		if m.PerMessage > 1 {
			m.sendInBatches(w, list)
		} else {
			m.sendSeparately(w, list)
		}
	}

	lost = simulate(m.apply(s), seed).Expired
	return lost, wasFirewalled
}

func (m firstMailing) sendSeparately(w *world, list []string) {
	q := mixedSender{Server: m.Server, Retries: m.Retries, IsGreylisted: m.IsGreylisted}.newQueue(w)
	for _, to := range list {
		if isInvented(to) {
			q.send(message{recipient: to, reject: asUnknown})
		} else {
			q.send(message{recipient: to})
		}
	}
}

// sendInBatches sends messages with many recipients, whose hits are logged after their misses. The valid recipients
// of an interrupted message are tried again.
func (m firstMailing) sendInBatches(w *world, list []string) {
	w.result.Expired = m.Valid
	for len(list) > 0 && w.elapsed() <= m.Retries.lifetime {
		s := w.connect(w.client, m.Server)
		if s == nil {
			w.sleep(m.Retries.backoff(w.elapsed()))
			continue
		}

		var valid []string
		for n := 0; n < m.PerMessage && len(list) > 0 && s.isOpen(); n++ {
			if isInvented(list[0]) {
				asUnknown(s, list[0])
			} else {
				s.assignQueueID()
				valid = append(valid, list[0])
			}
			list = list[1:]
		}

		s.accepted = len(valid)
		if s.isOpen() && len(valid) > 0 {
			s.acceptAll(valid)
			w.result.Expired -= len(valid)
		} else {
			list = append(valid, list...)
		}
		s.quit()
		w.sleep(time.Second)
	}
}

// A first mailing loses mail only if it begins with 50 misses and hardly a hit, and at most 2 of 100 do.
func TestFirstMailingWithoutNameRarelyLosesMail(t *testing.T) {
	var mailings, losses atomic.Int64
	t.Cleanup(func() {
		if limit := (mailings.Load() + 49) / 50; losses.Load() > limit {
			t.Errorf("%d of %d mailings lose mail, want at most %d", losses.Load(), mailings.Load(), limit)
		}
	})

	search(t, 5, func(t *testing.T, seed uint64) string {
		deadPercent := []int{10, 25, 40, 60, 85}[seed%5]
		m := randomFirstMailing(rand.New(rand.NewPCG(seed, 6)), deadPercent)
		lost, wasFirewalled := m.simulate(seed, func(*world) {})

		mailings.Add(1)
		switch {
		case lost > 0:
			losses.Add(1)
			t.Logf("seed %d: %d good messages have expired; %+v", seed, lost, m)
			return fmt.Sprintf("have %d%% dead recipients, and lose mail", deadPercent)
		case wasFirewalled:
			t.Logf("seed %d: firewalled; %+v", seed, m)
			return "are firewalled, and lose no mail"
		}
		return "are not firewalled, and lose no mail"
	})
}

// The log shows no name for a server whose list is nearly dead.
func TestOnlyWorkingDNSFirewalls(t *testing.T) {
	giveName := func(_ *world, n *node) { n.clientName = resolve.StateVerified }
	for name, tt := range map[string]struct {
		prepare                func(*world, *node)
		wantFirewall, wantLoss bool
	}{
		"no name":          {prepare: func(*world, *node) {}, wantFirewall: true, wantLoss: true},
		"name only in DNS": {prepare: giveName},
		"lookups time out": {prepare: func(_ *world, n *node) { n.clientName = resolve.StateTemporary }},
		"NXDOMAIN for all": {prepare: func(_ *world, n *node) { n.otherNames = resolve.StateNone }},
		"name after six hours": {wantFirewall: true, prepare: func(w *world, n *node) {
			w.poll(5*time.Hour, n.restart)
			w.spawn(func() {
				w.sleepUntil(start.Add(6 * time.Hour))
				giveName(w, n)
			})
		}},
	} {
		for _, nodes := range []int{1, 3} {
			m := firstMailing{Server: postfix, SiteMail: 20_000, Retries: sesRetries, Valid: 10, Dead: 400}
			m.Nodes = nodes
			m.BeginsWithTest = true
			lost, wasFirewalled := m.simulate(1, func(w *world) {
				for _, n := range w.nodes {
					tt.prepare(w, n)
				}
			})

			if wasFirewalled != tt.wantFirewall || lost > 0 != tt.wantLoss {
				t.Errorf("%s, %d nodes: firewalled: %t, loses mail: %t; want %t and %t",
					name, nodes, wasFirewalled, lost > 0, tt.wantFirewall, tt.wantLoss)
			}
		}
	}
}
