package outcomes

import (
	"math/rand/v2"
	"testing"
	"time"
)

// This file searches over applications that send mail themselves, and have no verified name.

// A machine without a queue sends one report a day. It was on a DNSBL, or its address was a guesser's before.
func TestDailyReportIsDelivered(t *testing.T) {
	search(t, 8, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 14))
		setup := randomSite(r)
		bot := visitor{site: setup, Names: 20, IsListed: oneIn(r, 2)}
		listedDays := r.IntN(2)
		grey := greylist{isOn: oneIn(r, 2)}

		dropped := 0
		s := scenario{siteSize: 3, isNameless: true}
		s.run = func(w *world) {
			w.stopAfter(5 * day)
			setup.receiveOtherMail(w, randomMailVolume(r))
			if oneIn(r, 3) {
				w.restartOften()
			}

			listed := listing{}
			for !w.blocks(w.client, mxPort) {
				bot.sendBatch(w.connect(w.client, postfix), 0, listed)
				w.sleep(time.Minute)
			}

			for n := 1; ; n++ {
				w.sleepUntil(start.Add(time.Duration(n)*day + time.Duration(r.IntN(120))*time.Minute))
				session := w.connect(w.client, postfix)
				switch {
				case session == nil:
					dropped++
					continue
				case bot.IsListed && n <= listedDays:
					listed.reject(session, user(1))
				case !grey.defers(session, user(1)):
					session.accept(user(1))
				}
				session.quit()
			}
		}

		simulate(setup.apply(s), seed)
		if dropped > 0 {
			t.Errorf("seed %d: %d reports are dropped, want none; %+v", seed, dropped, bot)
			return "lose a report"
		}
		return "lose no report"
	})
}

// A new server rejects all recipients until its user table is repaired. The application then sends its mail again.
func TestRepairedUserTableCausesNoFirewall(t *testing.T) {
	search(t, 8, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 15))
		setup := randomSite(r)
		setup.Installed = oneOf(r, longAgo, atStart)
		staff := recipients(between(r, 55, 300), 300, user)
		sender := mixedSender{Server: oneOf(r, postfix, exim), Retries: oneOf(r, newcomerRetries...)}
		sender.IsGreylisted = sender.Server == postfix && oneIn(r, 2)

		wasFirewalled := false
		s := scenario{siteSize: noSiteTraffic, isNameless: true}
		s.run = func(w *world) {
			w.stopAfter(sender.Retries.lifetime + day)
			w.stopOnceDelivered(day)
			w.watchFirewall(1, &wasFirewalled)
			if oneIn(r, 3) {
				w.restartOften()
			}

			session := w.connect(w.client, sender.Server)
			for _, to := range staff {
				asUnknown(session, to)
			}
			session.quit()

			w.sleep(time.Duration(between(r, 10, 600)) * time.Minute)
			setup.receiveOtherMail(w, between(r, 10, 2000))
			w.sleep(time.Duration(between(r, 1, 600)) * time.Minute)
			q := sender.newQueue(w)
			for _, to := range staff {
				q.send(message{recipient: to})
			}
		}

		if got := simulate(setup.apply(s), seed); got.Expired > 0 || wasFirewalled {
			t.Errorf("seed %d: %d good messages have expired, firewalled: %t; want neither\n%+v, %+v",
				seed, got.Expired, wasFirewalled, sender, setup)
			return "lose mail, or are firewalled"
		}
		return "lose no mail"
	})
}
