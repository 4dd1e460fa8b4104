package diagnose

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

const (
	maxSenders = 100
	maxInside  = 20 // blocks that are named of one wide network
	byMailFrom = "mail_from"
)

// judge finds out which senders are blocked. seen are those who used the name here.
func (c *inquiry) judge(known []Sender, seen []logsearch.Source) {
	for _, s := range known {
		c.add(s.Prefix, s.Name, s.Known)
	}
	for _, s := range seen {
		how := []string{byMailFrom}
		if i := slices.IndexFunc(known, func(k Sender) bool { return k.Prefix.Contains(s.Addr) }); i >= 0 {
			how = append(how, known[i].Known...)
		}
		c.add(netip.PrefixFrom(s.Addr, s.Addr.BitLen()), "", how)
	}
	slices.SortStableFunc(c.out.Senders, func(a, b control.AskSender) int { return cmp.Compare(rank(&a), rank(&b)) })
	if more := len(c.out.Senders) - maxSenders; more > 0 {
		c.out.More += more
		c.out.Senders = c.out.Senders[:maxSenders]
	}
	c.explain()
}

// add adds a sender, or what else is known of it.
func (c *inquiry) add(p netip.Prefix, name string, known []string) {
	i := c.position(p)
	if i < 0 {
		for _, s := range c.sender(p, name, known) {
			if c.position(s.Prefix) < 0 {
				c.out.Senders = append(c.out.Senders, s)
			}
		}
		return
	}
	s := &c.out.Senders[i]
	s.Name = cmp.Or(s.Name, name)
	for _, k := range known {
		if !slices.Contains(s.Known, k) {
			s.Known = append(slices.Clone(s.Known), k)
		}
	}
}

func (c *inquiry) position(p netip.Prefix) int {
	return slices.IndexFunc(c.out.Senders, func(s control.AskSender) bool { return s.Prefix == p })
}

// rank puts the blocked ones first, and behind them those that nothing proves.
func rank(s *control.AskSender) int {
	r := 0
	if !s.Blocked {
		r += 2
	}
	if s.Claimed() {
		r++
	}
	return r
}

// sender is a sender with its decision. Of a network those who are blocked in it follow.
func (c *inquiry) sender(p netip.Prefix, name string, known []string) []control.AskSender {
	d := c.Shield.Decide(p)
	list := []control.AskSender{{Prefix: p, Name: name, Known: known, Blocked: d.Drop}}
	if p.IsSingleIP() || d.Drop {
		return list
	}
	inside, total := c.Shield.Inside(p, maxInside)
	for _, e := range inside {
		if c.Shield.Decide(e.Prefix).Drop {
			list = append(list, control.AskSender{Prefix: e.Prefix, Known: known, Blocked: true})
		}
	}
	c.out.More += total - len(inside)
	return list
}

// maxExplained bounds for how many blocked senders everything is told: the history of each is read from the disk.
const maxExplained = 5

func (c *inquiry) explain() {
	for i := range c.out.Senders {
		s := &c.out.Senders[i]
		if s.Blocked {
			s.Undo = "mxshieldctl unblock " + control.ShortPrefix(s.Prefix)
		}
		if s.Why != nil || i >= maxExplained || !s.Blocked && len(c.out.Senders) > 1 {
			continue
		}
		if w, err := c.Shield.Why(s.Prefix); err != nil {
			c.note("Not everything is known about " + control.ShortPrefix(s.Prefix) + ": " + err.Error())
		} else {
			s.Why = &w
		}
	}
}

// guilty are the blocked senders that belong to the name, as far as anybody can tell.
func (c *inquiry) guilty() (list []control.AskSender) {
	for _, s := range c.out.Senders {
		if s.Blocked && !(s.Claimed() && c.closed) {
			list = append(list, s)
		}
	}
	return list
}

func (c *inquiry) blocked() bool { return len(c.guilty()) > 0 }
