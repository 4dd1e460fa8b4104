package outcomes

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/agent/detect/allowance"
)

// This file searches over attacks on nodes with little other mail, where a bot with forged senders resembles a gateway.

const (
	maxSmallSiteMail = 20 // messages a day
	noSiteTraffic    = -1 // a scenario.siteSize for which the site gets only the mail that the scenario sends
)

// randomSmallSiteBot returns a bot that makes about 17,600 guesses in three days on a personal server or a backup MX.
func randomSmallSiteBot(r *rand.Rand) spammer {
	c := spammer{
		site:          randomSite(r).varied(r),
		Server:        oneOf(r, postfix, postfix, exim, sendmail, opensmtpd),
		Users:         between(r, 3, 50),
		SiteMail:      oneOf(r, 0, between(r, 1, maxSmallSiteMail), r.IntN(maxSmallSiteMail+1)),
		Restarts:      oneIn(r, 3),
		HitRate:       0.02,
		PerDay:        6000,
		Days:          3,
		PerSession:    1,
		Connections:   oneOf(r, 1, 4),
		SendsData:     true,
		ForgesSenders: true,
		IsNameless:    !oneIn(r, 4),
	}
	c.MX = oneOf(r, mxOfNodes, mxOfNodes, mxOfNodes, mxOfFilter, mxUnknown)
	if c.Nodes > 1 && oneIn(r, 2) {
		c.HasBackupMX = true
		c.SiteMail = randomMailVolume(r)
	}
	return c
}

// searchSmallSites checks that a bot without a name gets at most limit guesses if the MX records rule out a gateway.
// Any other bot may get more only if the operator is warned.
func searchSmallSites(t *testing.T, limit int, draw func(*rand.Rand) spammer) {
	var mu sync.Mutex
	counts := guessCounts{}
	t.Cleanup(func() { counts.check(t, nil) })

	search(t, 6, func(t *testing.T, seed uint64) string {
		c := draw(rand.New(rand.NewPCG(seed, 13)))
		got := c.simulate(seed)
		wasWarnedOf := slices.ContainsFunc(got.w.nodes, func(n *node) bool { return n.wasWarnedOf })
		t.Logf("seed %d: %d guesses, warning: %t; %+v", seed, got.guesses, wasWarnedOf, c)

		group := gateway{site: c.site, IsNameless: c.IsNameless}.group()
		mu.Lock()
		counts[group] = append(counts[group], got.guesses)
		mu.Unlock()

		// If points stop a bot with many hits within seconds, its first day looks like a small mailing to an old list.
		ledger, _ := got.w.nodes[0].engine.AllowanceOf(got.w.client, got.w.now)
		hasEarlierMail := c.HitRate > 0.1 && ledger.Has(allowance.Established)

		mayBeGateway := !c.IsNameless || c.MX != mxOfNodes
		switch {
		case wasWarnedOf && mayBeGateway:
			return group + ": pass for a gateway, and cause a warning"
		case hasEarlierMail && !wasWarnedOf && got.guesses <= allowance.Large:
			return group + ": get the allowance for earlier mail"
		case wasWarnedOf || got.guesses > limit:
			t.Errorf("seed %d: %d guesses, warning: %t; want at most %d and none", seed, got.guesses, wasWarnedOf, limit)
			return group + ": are not stopped"
		}
		return group + ": are stopped"
	})
}

func TestBotIsStoppedOnSmallSite(t *testing.T) { searchSmallSites(t, 3000, randomSmallSiteBot) }

// The bot sends the mail of a day within 20 minutes, in which no other client may deliver any.
func TestBurstWithHitsIsStopped(t *testing.T) {
	searchSmallSites(t, 3000, func(r *rand.Rand) spammer {
		c := randomSmallSiteBot(r)
		c.IsBurst = true
		c.IsNameless = true
		c.PerDay = between(r, 1000, 6000)
		c.HitRate = oneOf(r, 0.02, 0.1, 0.35)
		c.ForgesSenders = oneIn(r, 2)
		c.SiteMail = oneOf(r, c.SiteMail, randomMailVolume(r))
		return c
	})
}
