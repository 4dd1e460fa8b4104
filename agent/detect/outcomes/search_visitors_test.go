package outcomes

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// This file searches over bots that come every few hours. search_newcomers_test.go has the senders that resemble them.

// A listing takes the place of package mtareject. It holds the last rejected session of each client on each node.
type listing map[listedClient]time.Time

type listedClient struct {
	node *node
	addr netip.Addr
}

// reject rejects the recipients of a session. The second such session within 18 hours leads to a block.
func (l listing) reject(s *session, recipients ...string) {
	const zone = "bl.example.net"
	for _, n := range s.w.nodes {
		n.table.SetRejectingLists([]uint16{dnsbl.ListNumber(zone)}, n.now)
	}
	for _, to := range recipients {
		s.reject(to, "554 5.7.1 Service unavailable; Client host [203.0.113.7] blocked using "+zone)
	}

	client := listedClient{s.node, s.conn.Peer.Addr()}
	if last := l[client]; s.w.now.Sub(last) <= 18*time.Hour {
		s.node.step(engine.RejectedClient{Source: client.addr, List: zone, Sessions: 2, First: last, Last: s.w.now})
	}
	l[client] = s.w.now
}

// asLateBounce accepts a message on Postfix, whose mail store then does not know the recipient.
func asLateBounce(s *session, recipient string) bool {
	s.accepted++
	s.sent++
	s.log(postfixQueued+"\n"+
		"postfix/qmgr[700]: 4F%08[2]X: from=<%[5]s>, size=900, nrcpt=1 (queue active)\n"+
		"postfix/virtual[701]: 4F%08[2]X: to=<%[3]s>, relay=virtual, delay=0.1, delays=0/0/0/0.1, dsn=5.1.1, "+
		"status=bounced (unknown user: \"%[3]s\")\n"+
		"postfix/qmgr[700]: 4F%08[2]X: removed", recipient, "")
	return false
}

// A visitor pipelines its names, so the server answers all of them once a session is open.
type visitor struct {
	site
	Pool, Names int // each visit comes from a random address of the pool

	IsNameless, IsListed, RepeatsNames, TriesAllHosts bool
	Restarts                                          bool // of the agents
	IsAcceptedFirst                                   bool // the site bounces unknown recipients
}

type visitCounts struct{ all, served, inBlock, servedInBlock int }

// simulate runs for three days. gap returns the time after the visit with number n.
func (v visitor) simulate(seed uint64, gap func(n int) time.Duration) (visits visitCounts) {
	s := v.apply(scenario{siteSize: 3, isNameless: v.IsNameless})
	s.before = func(w *world) {
		w.stopAfter(3 * day)
		w.sleepUntil(start.Add(-day))
		v.receiveOtherMail(w, 100)
	}
	s.run = func(w *world) {
		if v.Restarts {
			w.restartOften()
		}

		r := rand.New(rand.NewPCG(seed, 9))
		listed := listing{}
		for ; ; w.sleep(gap(visits.all)) {
			from := w.client
			for range r.IntN(v.Pool) {
				from = from.Next()
			}

			visits.all++
			session := v.connect(w, from)
			if session == nil {
				visits.inBlock++
				continue
			}

			visits.served++
			if session.node.blocks(from, mxPort) {
				visits.inBlock++
				visits.servedInBlock++
			}
			v.sendBatch(session, visits.all, listed)
		}
	}

	simulate(s, seed)
	return visits
}

func (v visitor) connect(w *world, from netip.Addr) *session {
	to := postfix
	if v.Names > 20 {
		to = exim // Postfix disconnects after 20 errors
	}
	if v.TriesAllHosts {
		return w.connect(from, to)
	}
	return w.connectAt(w.mxHosts()[0], from, to)
}

func (v visitor) sendBatch(s *session, visit int, listed listing) {
	defer s.quit()
	s.sender = foreign(visit)

	first := visit * v.Names
	if v.RepeatsNames {
		first = 0
	}
	names := recipients(v.Names, v.Names, func(i int) string { return invented(first + i) })
	if v.IsListed {
		listed.reject(s, names...)
		return
	}

	for _, name := range names {
		if v.IsAcceptedFirst {
			asLateBounce(s, name)
		} else {
			asUnknown(s, name)
		}
	}
}

func (v visitor) group() string {
	switch {
	case v.IsListed:
		return "listed"
	case v.IsNameless:
		return "nameless"
	}
	return "named"
}

func randomVisitor(r *rand.Rand) visitor {
	v := visitor{
		site:          randomSite(r).varied(r),
		Pool:          between(r, 1, 14),
		Names:         oneOf(r, 20, 100),
		IsNameless:    oneIn(r, 2),
		IsListed:      oneIn(r, 4),
		RepeatsNames:  oneIn(r, 3),
		TriesAllHosts: oneIn(r, 2),
		Restarts:      oneIn(r, 4),
	}
	if v.IsListed {
		v.Names = 20
	}
	v.IsAcceptedFirst = v.Names == 20 && oneIn(r, 4)
	return v
}

// Some visits look like retries, so the limits are for all bots of a group together. Named bots have none.
func TestBlockedVisitorsAreRarelyServed(t *testing.T) {
	var mu sync.Mutex
	inBlock, served := map[string]int{}, map[string]int{}
	t.Cleanup(func() {
		const slack = 5 // visits, for a run with few seeds
		for group, percent := range map[string]int{"nameless": 22, "listed": 35, "named": 100} {
			t.Logf("%s: %d of %d visits in a block are served", group, served[group], inBlock[group])
			if served[group] > inBlock[group]*percent/100+slack {
				t.Errorf("%s: too many visits are served, want at most %d%%", group, percent)
			}
		}
	})

	search(t, 16, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 8))
		v := randomVisitor(r)
		isRegular := oneIn(r, 2)
		minutes := between(r, 60, 720)
		visits := v.simulate(seed, func(int) time.Duration {
			if oneIn(r, 5) {
				return 45 * time.Second
			}
			if !isRegular {
				minutes = between(r, 60, 720)
			}
			return time.Duration(minutes) * time.Minute
		})
		t.Logf("seed %d: %+v; %+v", seed, visits, v)

		mu.Lock()
		defer mu.Unlock()
		inBlock[v.group()] += visits.inBlock
		served[v.group()] += visits.servedInBlock
		return "are " + v.group()
	})
}

// This bot visits five domains in about four hours, as that of a public log does. It has five addresses, so each is
// sometimes silent for so long that its next attempt counts as a retry.
func TestRounds(t *testing.T) {
	gap := func(n int) time.Duration { return []time.Duration{4900, 8200, 1100, 1000, 45}[n%5] * time.Second }
	search(t, 4, func(t *testing.T, seed uint64) string {
		v := visitor{site: site{Nodes: 1}, Pool: 5, Names: 100, IsNameless: true}
		visits := v.simulate(seed, gap)
		if visits.served > 14 {
			t.Errorf("seed %d: %d of %d visits are served, want at most 14", seed, visits.served, visits.all)
		}
		return fmt.Sprint("get ", visits.served*v.Names, " guesses")
	})
}

// A message that is accepted in a trial lifts the block. If it then bounces, the client must retry as before.
func TestBouncedMessageEarnsNoTrials(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		v := visitor{site: site{Nodes: nodes}, Pool: 1, Names: 12, IsNameless: true, RepeatsNames: true}
		v.IsAcceptedFirst = true
		visits := v.simulate(1, func(int) time.Duration { return 2 * time.Hour })
		if visits.servedInBlock == 0 || visits.servedInBlock > visits.inBlock/4 {
			t.Errorf("%d nodes: the visits are %+v, want some trials, and at most a quarter served in a block", nodes, visits)
		}
	}
}
