package diagnose

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

const (
	maxSenders          = 100
	maxBlocksPerNetwork = 20 // maximum number of blocks listed within one network
	foundByMailFrom     = "mail_from"
)

// checkSenders adds sending hosts to the diagnosis, each with its block status. The known parameter lists hosts found
// in the DNS or in the helpdesk query. The logged parameter lists clients that used the queried domain in MAIL FROM
// according to the logs.
func (c *inquiry) checkSenders(known []Sender, logged []logsearch.Source) {
	for _, s := range known {
		c.addSender(s.Prefix, s.Name, s.FoundBy)
	}
	for _, s := range logged {
		foundBy := []string{foundByMailFrom}
		if i := slices.IndexFunc(known, func(k Sender) bool { return k.Prefix.Contains(s.Addr) }); i >= 0 {
			foundBy = append(foundBy, known[i].FoundBy...)
		}
		c.addSender(hostPrefix(s.Addr), "", foundBy)
	}

	slices.SortStableFunc(c.answer.Senders, func(a, b control.AskSender) int {
		return cmp.Compare(c.senderSortRank(&a), c.senderSortRank(&b))
	})
	if more := len(c.answer.Senders) - maxSenders; more > 0 {
		c.answer.More += more
		c.answer.Senders = c.answer.Senders[:maxSenders]
	}

	c.explainSenders()
}

// addSender adds a sending host to the diagnosis, or merges the new details into its existing entry.
func (c *inquiry) addSender(p netip.Prefix, name string, foundBy []string) {
	i := c.senderIndex(p)
	if i < 0 {
		for _, s := range c.senderEntries(p, name, foundBy) {
			if c.senderIndex(s.Prefix) < 0 {
				c.answer.Senders = append(c.answer.Senders, s)
				c.isOnlyInRange[s.Prefix] = s.Prefix != p
			}
		}
		return
	}

	delete(c.isOnlyInRange, p)
	s := &c.answer.Senders[i]
	s.Name = cmp.Or(s.Name, name)
	for _, source := range foundBy {
		if !slices.Contains(s.Known, source) {
			s.Known = append(slices.Clone(s.Known), source)
		}
	}
}

func (c *inquiry) senderIndex(p netip.Prefix) int {
	return slices.IndexFunc(c.answer.Senders, func(s control.AskSender) bool { return s.Prefix == p })
}

// evidence is what links a host to the queried sender. Lower values are stronger.
type evidence int

const (
	identified evidence = iota // the DNS or the text names the host, or it used the domain and the DNS authorizes it
	inRange                    // the host is blocked within an authorized network, which other customers may share
	claimed                    // the host used the domain in MAIL FROM, which any client can do
)

func (c *inquiry) evidenceFor(s *control.AskSender) evidence {
	switch {
	case s.Claimed():
		return claimed
	case c.isOnlyInRange[s.Prefix]:
		return inRange
	}
	return identified
}

// senderSortRank returns a sort key that puts blocked senders first, and orders each group by its evidence.
func (c *inquiry) senderSortRank(s *control.AskSender) evidence {
	if s.Blocked {
		return c.evidenceFor(s)
	}
	return c.evidenceFor(s) + claimed + 1
}

// sendersToUnblock selects the blocked hosts that the suggested command covers: all that are identified, and otherwise
// one for each address family, because a dual-stack sender may use either. A host that may have forged the domain is
// selected only if no other is blocked.
func (c *inquiry) sendersToUnblock(blocked []control.AskSender) (list []control.AskSender) {
	if c.answer.About == "" { // the addresses in a text need not belong to one sender
		return blocked[:1]
	}

	for _, s := range blocked {
		hasFamily := slices.ContainsFunc(list, func(o control.AskSender) bool {
			return o.Prefix.Addr().Is4() == s.Prefix.Addr().Is4()
		})
		mayBeForger := s.Claimed() && !blocked[0].Claimed()
		representsFamily := !hasFamily && !mayBeForger
		if c.evidenceFor(&s) == identified || representsFamily {
			list = append(list, s)
		}
	}
	return list
}

// senderEntries returns the sender p with its block status. If p is a network that is not blocked as a whole, the
// result also lists the blocked prefixes inside it.
func (c *inquiry) senderEntries(p netip.Prefix, name string, foundBy []string) []control.AskSender {
	d := c.Blocklist.Decide(p)
	list := []control.AskSender{{Prefix: p, Name: name, Known: foundBy, Blocked: d.Drop}}
	if p.IsSingleIP() || d.Drop {
		return list
	}

	inside, total := c.Blocklist.Inside(p, maxBlocksPerNetwork)
	for _, e := range inside {
		if c.Blocklist.Decide(e.Prefix).Drop {
			list = append(list, control.AskSender{Prefix: e.Prefix, Known: foundBy, Blocked: true})
		}
	}
	c.answer.More += total - len(inside)
	return list
}

// maxExplainedSenders limits how many senders get a full explanation, because the history of each is read from
// disk.
const maxExplainedSenders = 5

func (c *inquiry) explainSenders() {
	explained := 0
	for i := range c.answer.Senders {
		s := &c.answer.Senders[i]
		if s.Blocked {
			s.Undo = "mxshieldctl unblock " + control.ShortPrefix(s.Prefix)
		}

		if !s.Blocked && len(c.answer.Senders) > 1 && c.liftOf(s.Prefix) == nil {
			continue
		}
		explained++
		if s.Why != nil || explained > maxExplainedSenders {
			continue
		}

		why, err := c.Blocklist.Why(s.Prefix)
		if err != nil {
			c.addNote("Details are unavailable for %s: %v", control.ShortPrefix(s.Prefix), err)
			continue
		}
		s.Why = &why
	}
}

// isForger reports whether a host used the domain in MAIL FROM although its SPF record forbids that.
func (c *inquiry) isForger(s *control.AskSender) bool { return s.Claimed() && c.dnsSenders.StrictSPF }

// blockedSenders returns the blocked senders of the domain, except for forgers.
func (c *inquiry) blockedSenders() (list []control.AskSender) {
	for _, s := range c.answer.Senders {
		if s.Blocked && !c.isForger(&s) {
			list = append(list, s)
		}
	}
	return list
}

func (c *inquiry) hasBlockedSender() bool { return len(c.blockedSenders()) > 0 }
