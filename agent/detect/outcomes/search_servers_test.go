package outcomes

import (
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"
)

// This file searches for legitimate servers that exceed the allowance and are firewalled for it.

// A gateway is a filtering service or a load balancer behind which a site has just moved. It then passes on a
// dictionary attack for two days.
type gateway struct {
	site
	Server       server
	Lead         time.Duration // from the move to the attack
	Mail, Attack int           // recipients a day
	Addresses    int
	DirectShare  float64 // of the site's mail, which bypasses the gateway
	HitRate      float64 // of the attack
	IsNameless   bool
	HasSRS       bool // the senders are rewritten to one domain
}

func randomGateway(r *rand.Rand) gateway {
	return gateway{
		site:        randomSite(r).varied(r),
		Server:      oneOf(r, postfix, postfix, postfix, exim, sendmail, opensmtpd),
		Lead:        oneOf(r, 0, time.Hour, 6*time.Hour, 12*time.Hour, 2*day),
		Mail:        between(r, 50, 3000),
		Attack:      between(r, 3000, 15_000),
		Addresses:   oneOf(r, 1, 1, 3),
		DirectShare: oneOf(r, 0, 0.02, 0.1, 0.5),
		HitRate:     oneOf(r, 0, 0.02, 0.35),
		IsNameless:  oneIn(r, 2),
		HasSRS:      oneIn(r, 3),
	}
}

// forward passes on one recipient, and reports whether it has reached a server.
func (g gateway) forward(w *world, r *rand.Rand, recipient string) bool {
	from := w.client
	for range r.IntN(g.Addresses) {
		from = from.Next()
	}
	sender := foreign(r.Int())
	if g.HasSRS {
		mailbox, domain, _ := strings.Cut(sender, "@")
		sender = "SRS0=k3Vq=7T=" + domain + "=" + mailbox + "@example.org"
	}

	s := w.connect(from, g.Server)
	if s == nil {
		return false
	}

	s.sender = sender
	if isInvented(recipient) {
		asUnknown(s, recipient)
	} else {
		s.accept(recipient)
	}
	s.quit()
	return true
}

// The score may block a gateway that is too new to be exempt, but it keeps its trials.
func TestGatewayIsNotFirewalled(t *testing.T) { searchGateways(t, 6, randomGateway) }

func TestGatewayOfSmallSiteIsNotFirewalled(t *testing.T) {
	searchGateways(t, noSiteTraffic, func(r *rand.Rand) gateway {
		g := randomGateway(r)
		g.Mail = 1 + r.IntN(maxSmallSiteMail)
		g.Attack /= 3
		return g
	})
}

func (g gateway) group() string {
	if g.IsNameless {
		return "no name, " + string(g.MX)
	}
	return "named"
}

func searchGateways(t *testing.T, siteSize int, draw func(*rand.Rand) gateway) {
	var mu sync.Mutex
	totalDropped := map[string]int64{}
	t.Cleanup(func() { t.Logf("dropped attempts with good mail: %v", totalDropped) })

	search(t, 3, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 3))
		g := draw(r)
		g.MX = mxRecordsOf(seed)

		var dropped int64
		before := func(w *world) {
			w.sleepUntil(start.Add(-2*day - g.Lead))
			g.pollForMail(w, float64(g.Mail), func() {
				if w.elapsed() < -g.Lead || r.Float64() < g.DirectShare {
					w.mxHosts()[0].countMail(w.otherSender(), 1)
				} else if !g.forward(w, r, user(r.IntN(200))) {
					dropped++
				}
			})
		}

		wasFirewalled := false
		run := func(w *world) {
			w.stopAfter(2 * day)
			w.watchFirewall(g.Addresses, &wasFirewalled)
			w.poll(day/time.Duration(g.Attack), func() {
				if r.Float64() < g.HitRate {
					g.forward(w, r, user(r.IntN(200)))
				} else {
					g.forward(w, r, invented(r.Int()))
				}
			})
		}

		s := scenario{siteSize: siteSize, age: 7 * day, isNameless: g.IsNameless, before: before, run: run}
		simulate(g.apply(s), seed)
		mu.Lock()
		totalDropped[g.group()] += dropped
		mu.Unlock()
		t.Logf("seed %d: %d dropped; %+v", seed, dropped, g)

		switch {
		case wasFirewalled && g.IsNameless && g.MX == mxOfNodes:
			return "have no verified name on a site that gets its mail directly, and are firewalled"
		case wasFirewalled && g.IsNameless && g.DirectShare > 0.02:
			return "have no verified name and at most 90% of the mail, and are firewalled"
		case wasFirewalled:
			t.Errorf("seed %d: the gateway is firewalled, want it to get trials", seed)
			return "are firewalled despite their name or their share of the mail"
		case dropped > 0:
			return "are blocked, and get trials"
		}
		return "lose no attempt"
	})
}

// A new server bounces a spam run whose senders are invented names of the site, and sends other mail too.
func TestBouncesDoNotFirewall(t *testing.T) {
	search(t, 3, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 4))
		c := mixedSender{
			Server:      oneOf(r, postfix, postfix, exim, sendmail, opensmtpd),
			Retries:     oneOf(r, postfixRetries, eximRetries),
			IsShuffled:  oneIn(r, 2),
			PerDay:      between(r, 1500, 6000),
			MailingDays: oneOf(r, 0, 0, 1),
			Recipients:  between(r, 1, 100),
			BadKinds:    []badKind{backscatter},
			BadShare:    oneOf(r, 0.7, 0.95, 0.995),
		}
		setup := randomSite(r).varied(r)

		s := setup.apply(c.scenario(""))
		s.age = 7 * day
		s.isNameless = oneIn(r, 3) && c.Server != opensmtpd // its log does not show that a recipient is a bounce's
		wasFirewalled := false
		s.before = func(w *world) {
			w.stopAfter(3 * day)
			setup.receiveOtherMail(w, 10*c.PerDay)
			w.watchFirewall(1, &wasFirewalled)
		}

		got := simulate(s, seed)
		switch {
		case wasFirewalled:
			t.Errorf("seed %d: the server is firewalled, want it to get trials\n%+v, %+v", seed, c, setup)
			return "are firewalled"
		case got.Blocks > 0:
			return "are blocked, and get trials"
		}
		return "are not blocked"
	})
}

// A partner has a new address with a verified name. It sends one mailing to a very old list, and ordinary mail.
func TestNamedServerDrainsItsQueue(t *testing.T) {
	search(t, 3, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 5))
		c := mixedSender{
			Server:     oneOf(r, postfix, postfix, exim, sendmail, opensmtpd),
			Retries:    oneOf(r, postfixRetries, eximRetries, opensmtpdRetries),
			IsShuffled: oneIn(r, 2),
			PerDay:     between(r, 10, 100),
			Recipients: between(r, 10, 500),
			BadKinds:   []badKind{deletedMailbox},
		}
		mailing := struct {
			site
			size     int
			badShare float64
			restarts bool
		}{randomSite(r).varied(r), between(r, 1500, 9000), oneOf(r, 0.6, 0.8, 0.99), oneIn(r, 3)}
		c.IsGreylisted = c.Server == postfix && seed%4 == 0

		s := mailing.apply(c.scenario(""))
		s.age = 7 * day
		s.before = func(w *world) { mailing.receiveOtherMail(w, randomMailVolume(r)) }
		wasFirewalled := false
		s.run = func(w *world) {
			w.watchFirewall(1, &wasFirewalled)
			if mailing.restarts {
				w.restartOften()
			}

			q := c.newQueue(w)
			q.send(c.compose(r, 0))
			for range mailing.size {
				q.send(c.compose(r, mailing.badShare))
			}
			c.run(w, q.send)
		}

		got := simulate(s, seed)
		switch {
		case got.Expired > 0 && !wasFirewalled && mailing.badShare > 0.9:
			return "lose mail, and have over 1,000 misses with hardly a hit"
		case got.Expired > 0 || wasFirewalled:
			t.Errorf("seed %d: %d good messages have expired, firewalled: %t; want neither\n%+v, %+v",
				seed, got.Expired, wasFirewalled, c, mailing)
			return "lose mail, or are firewalled"
		}
		return "are not firewalled, and lose no mail"
	})
}
