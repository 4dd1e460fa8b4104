package diagnose

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// pasted answers for a bounce, a reply, a header or a log line.
func (c *inquiry) pasted(q *Question) {
	if len(q.Refusals) == 0 {
		c.unrefused(q)
		return
	}
	c.sides(q)
	r, ours := c.refusal(q)
	if !ours && !r.By.Known() && len(q.To) == 0 && !c.refusesUs(r) {
		c.byNobody(q, r)
		return
	}
	c.out.Refusal = &control.Rejection{By: r.By.String(), Ours: ours, Whom: r.Whom.String(), Reply: r.Reply, Silent: r.Silent}
	if !ours {
		c.elsewhere(q, r)
		return
	}
	c.partner(q, r)
	c.concludeRefusal(r)
}

// sides finds out who sends and who receives among the mail addresses of which the text does not say it. One side is ours.
func (c *inquiry) sides(q *Question) {
	toOthers := slices.ContainsFunc(q.To, func(m string) bool { return !c.isOurs(m) })
	for _, m := range q.Others {
		switch ours := c.isOurs(m); {
		case ours && toOthers, !ours && !toOthers:
			q.From = append(q.From, m)
		case ours:
			q.To = append(q.To, m)
		}
	}
	q.Others = nil
}

// byNobody answers for a reply that names neither who refused nor a recipient. Perhaps it names the client.
func (c *inquiry) byNobody(q *Question, r Refusal) {
	c.out.Refusal = &control.Rejection{Reply: r.Reply, Silent: r.Silent}
	if len(q.Addrs) == 0 && len(q.From) == 0 && len(q.Names) == 0 {
		c.out.Result = control.ResultUnclear
		c.out.Words = "This text does not say who refused whom. Ask with the sender's mail address, or with the whole bounce."
		return
	}
	c.note("The text does not say who refused the mail.")
	c.unrefused(q)
}

// refusal picks the refusal that matters: one of ours, else the first.
func (c *inquiry) refusal(q *Question) (r Refusal, ours bool) {
	for _, r := range q.Refusals {
		if c.byUs(q, r) {
			return r, true
		}
	}
	return q.Refusals[0], false
}

// byUs says whether it is us who refused.
func (c *inquiry) byUs(q *Question, r Refusal) bool {
	if c.refusesUs(r) {
		return false
	}
	if r.By.Known() && c.ours(r.By) {
		return true
	}
	toUs := slices.ContainsFunc(q.To, c.isOurs)
	switch {
	case r.Kind != maillog.None: // a log may have a name for its host that nobody else knows, or none
		return toUs || len(q.To) == 0 || !r.By.Known()
	case r.By.Known():
		return false
	}
	return toUs || r.Silent && len(q.To) == 0 && slices.ContainsFunc(q.Addrs, c.Us.hasAddr) // where somebody got no answer
}

// refusesUs says whether it was us who were refused: a refusal has the address of the client, or that of the server itself.
func (c *inquiry) refusesUs(r Refusal) bool {
	if c.Us.hasAddr(r.Whom.Addr) {
		return true
	}
	byUs := c.Us.hasAddr(r.By.Addr) || c.Us.hasName(r.By.Name)
	return !byUs && !r.Silent && slices.ContainsFunc(r.Named, c.Us.hasAddr)
}

// elsewhere answers when somebody else refused the mail.
func (c *inquiry) elsewhere(q *Question, r Refusal) {
	by := r.By.String()
	if by == "" && len(q.To) > 0 {
		if d, ok := DomainOf(q.To[0]); ok {
			by = "the mail server of " + d
			c.out.Refusal.By = d
		}
	}
	c.out.About = by
	c.out.Result, c.out.Words = control.ResultElsewhere, elsewhereWords(by, r)
	if doubt := c.strange(r.By, q.To); doubt != "" && !c.refusesUs(r) {
		c.out.Result, c.out.Words = control.ResultUnclear, "This was refused by "+by+". "+doubt
		if r.Silent {
			c.out.Words = by + " did not answer. " + doubt
		}
	}
}

// partner finds out who sent the mail that we refused, and judges him.
func (c *inquiry) partner(q *Question, r Refusal) {
	var hosts []Sender
	add := func(a netip.Addr, name string) {
		if a.IsValid() && !c.Us.hasAddr(a) {
			hosts = append(hosts, Sender{Prefix: netip.PrefixFrom(a, a.BitLen()), Name: name, Known: []string{"text"}})
		}
	}
	add(r.Whom.Addr, r.Whom.Name)
	if q.Reporter != "" && !c.Us.hasName(q.Reporter) {
		c.out.About = q.Reporter
		for _, a := range c.addresses(c.dns, q.Reporter) {
			add(a, q.Reporter)
		}
	}
	if r.Whom.Addr.IsValid() {
		c.out.About = r.Whom.Addr.String()
	}
	from := slices.IndexFunc(q.From, func(m string) bool { return !c.isOurs(m) })
	if from < 0 {
		if r.Whom.Addr.IsValid() {
			c.search(logsearch.Query{Clients: []netip.Prefix{netip.PrefixFrom(r.Whom.Addr, r.Whom.Addr.BitLen())}})
		} else if q.Reporter != "" {
			c.sendersOf(q.Reporter, "")
		} else if hosts = c.strangers(q.Addrs); len(hosts) == 0 {
			if name, _, _ := c.namedSender(q); name != "" {
				c.out.About = name
				c.sendersOf(name, "")
			}
		}
		c.judge(hosts, nil)
		return
	}
	domain, _ := DomainOf(q.From[from])
	c.out.About = q.From[from]
	c.sendersOf(domain, q.From[from])
	c.judge(hosts, nil)
}

// strangers are the addresses that are not ours.
func (c *inquiry) strangers(addrs []netip.Addr) (list []Sender) {
	for _, a := range addrs {
		if !c.Us.hasAddr(a) {
			list = append(list, Sender{Prefix: netip.PrefixFrom(a, a.BitLen()), Known: []string{"text"}})
		}
	}
	return list
}

// maxNamed is for how many names in a text the DNS is asked who sends for them.
const maxNamed = 4

// namedSender picks the sender that a text is about: the first blocked one, else the first mail address, else the first name that the DNS
// knows. own is what the text names of ours.
func (c *inquiry) namedSender(q *Question) (name, mailbox, own string) {
	asked := 0
	for i, word := range slices.Concat(q.From, q.Others, q.To, q.Names) {
		m := word
		if i >= len(q.From)+len(q.Others)+len(q.To) {
			m = ""
		}
		d, ok := DomainOf(word)
		switch {
		case !ok:
			continue
		case c.Us.hasName(d), c.takesMail(d):
			own = cmp.Or(own, word)
			continue
		case asked >= maxNamed:
			return name, mailbox, own
		}
		asked++
		one, stop := context.WithTimeout(c.dns, nameTime)
		found := FindSenders(one, c.Resolver, d)
		stop()
		if c.anyBlocked(found.All) {
			return d, m, own
		}
		if name == "" && (m != "" || len(found.All)+len(found.Missing) > 0) {
			name, mailbox = d, m
		}
	}
	return name, mailbox, own
}

func (c *inquiry) anyBlocked(list []Sender) bool {
	return slices.ContainsFunc(list, func(s Sender) bool {
		inside := 0
		if !s.Prefix.IsSingleIP() {
			_, inside = c.Shield.Inside(s.Prefix, 1)
		}
		return inside > 0 || c.Shield.Decide(s.Prefix).Drop
	})
}

// unrefused answers for a text that tells of no refusal.
func (c *inquiry) unrefused(q *Question) {
	if q.Taken.Known() {
		by := q.Taken.String()
		if !c.ours(q.Taken) {
			c.out.Result, c.out.Words = control.ResultElsewhere, "The text says that "+by+" took this mail. That is none of your servers, so ask there."
			if doubt := c.strange(q.Taken, nil); doubt != "" {
				c.out.Result, c.out.Words = control.ResultUnclear, "The text says that "+by+" took this mail. "+doubt
			}
			return
		}
		c.note("The text says that " + by + " took this mail.")
	}
	for _, h := range q.Hops {
		if c.ours(h.By) && h.From.Addr.IsValid() && !c.ours(h.From) {
			c.note("The header says that " + h.By.String() + " took this message from " + h.From.Addr.String() + ".")
			c.address(netip.PrefixFrom(h.From.Addr, h.From.Addr.BitLen()))
			return
		}
	}
	name, mailbox, own := c.namedSender(q)
	list := c.strangers(q.Addrs)
	switch {
	case mailbox != "", name != "" && (len(list) == 0 || !c.anyBlocked(list)):
		c.name(name, mailbox)
	case len(list) == 1:
		c.address(list[0].Prefix)
	case len(list) > 1:
		c.judge(list, nil)
		c.conclude()
	case len(q.Addrs) > 0:
		c.address(netip.PrefixFrom(q.Addrs[0], q.Addrs[0].BitLen()))
	case own != "" && c.out.Refusal != nil && c.out.Refusal.Silent:
		c.out.Result = control.ResultUnclear
		c.out.Words = "Somebody got no answer from " + own + ", which belongs to you. Ask with the address from which he tried."
	case own != "":
		c.out.About = own
		c.own(own + " belongs to you. Ask about the sender whose mail is missed.")
	default:
		c.out.Result = control.ResultUnclear
		c.out.Words = "This text names no sender and no refusal. Ask with the sender's mail address, or with the whole bounce."
	}
}
