// Package diagnose answers a helpdesk's question: does this host reject the sender's mail?
//
// question.go parses the question, senders.go looks up the hosts that send mail for a name, logs.go searches the logs,
// and the block table says who is blocked. The first sentence of an answer is meant to be read to the customer.
package diagnose

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// dnsTime is how long the DNS may take for one answer, with all questions. A name whose servers are dead must leave time for the sender:
// oursTime is for all questions about which names are ours, and nameTime for a name that may be the sender's.
const (
	dnsTime  = 5 * time.Second
	oursTime = 2 * time.Second
	nameTime = time.Second
)

// Shield says what happens to packets.
type Shield interface {
	Why(p netip.Prefix) (control.Why, error)
	Decide(p netip.Prefix) block.Decision
	Inside(p netip.Prefix, limit int) (blocks []block.Entry, total int)
}

// Service answers questions.
type Service struct {
	Shield   Shield
	Resolver dnsallow.Resolver
	Search   func(context.Context, logsearch.Query) logsearch.Found // nil: the logs cannot be searched
	Peers    logsearch.Peers                                        // nil: there is no cluster
	Us       Us
	Waits    func(netip.Addr) string // why new connections from there may have to wait, such as "waits: ..."; nil: nobody does
	Passes   string                  // why packets of blocked senders pass all the same; empty: they are dropped
	Now      func() time.Time
}

// Ask answers one question. It takes at most some seconds.
func (d *Service) Ask(ctx context.Context, text string) control.Answer {
	q := ParseQuestion(control.AskText(text))
	dns, stop := context.WithTimeout(ctx, dnsTime)
	defer stop()
	us, stopUs := context.WithTimeout(dns, oursTime)
	defer stopUs()
	c := &inquiry{Service: d, ctx: ctx, dns: dns, us: us, now: d.Now()}
	switch q.Kind {
	case Address:
		c.address(q.Prefix)
	case Name, Mailbox:
		c.name(q.Name, q.Mailbox)
	default:
		c.pasted(&q)
		if word := strings.TrimSpace(text); c.out.Result == control.ResultUnclear && !strings.ContainsAny(word, " \t\r\n") {
			c.out.Words = fmt.Sprintf("%s is neither an address nor a name. Is it spelled right?", quoted(word[:min(len(word), 100)]))
		}
	}
	if r := c.out.Result; len(c.out.PeersNotSearched) > 0 && (r == control.ResultFree || r == control.ResultRefused || r == control.ResultUnclear) {
		c.out.Words += " The logs of " + control.Few(c.out.PeersNotSearched) + " were not searched, so a blocked sender may be missing."
	}
	c.out.Now = c.now.UTC()
	if c.out.Senders == nil {
		c.out.Senders = []control.AskSender{}
	}
	return c.out
}

// inquiry is the work on one question.
type inquiry struct {
	*Service
	ctx    context.Context // of one question
	dns    context.Context // the same for its part of the DNS
	us     context.Context // the same for questions about which names are ours
	now    time.Time
	asked  int      // names that were looked up to find out whether they are ours
	untold []string // names of which the DNS does not tell whether they are ours
	hidden bool     // the DNS does not tell all senders of the name
	closed bool     // no other hosts than those that the DNS names may use the name
	whose  string   // mail it is that the logs have
	out    control.Answer
}

func (c *inquiry) note(text string) {
	if text != "" && !slices.Contains(c.out.Notes, text) {
		c.out.Notes = append(c.out.Notes, text)
	}
}

// address answers for an address or a CIDR.
func (c *inquiry) address(p netip.Prefix) {
	c.out.About = control.ShortPrefix(p)
	c.search(logsearch.Query{Clients: []netip.Prefix{p}})
	c.judge([]Sender{{Prefix: p, Known: []string{ByName}}}, nil)
	if p.IsSingleIP() && c.Us.hasAddr(p.Addr()) {
		c.own(c.out.About + " is one of your own mail servers. Ask about the sender whose mail is missed.")
		return
	}
	c.conclude()
}

// name answers for a host or mail domain, or for one mail address in it.
func (c *inquiry) name(name, mailbox string) {
	c.out.About = name
	if mailbox != "" {
		c.out.About = mailbox
	}
	own := c.Us.hasName(name) || c.takesMail(name) // before the logs are searched, which may take all the time that the DNS has
	unknown := c.sendersOf(name, mailbox)
	switch {
	case c.blocked():
	case own:
		c.own(c.out.About + " belongs to you. Ask about the sender whose mail is missed.")
		return
	case unknown && c.out.Passed == nil && c.out.Refused == nil:
		c.out.Result, c.out.Words = control.ResultUnclear, "The DNS does not know "+name+". Is it spelled right?"
		return
	}
	c.conclude()
}

// maxClients is for how many addresses of a name the logs are searched: each takes time.
const maxClients = 4

// sendersOf finds and judges who sends for a name, and who used it here. unknown says that the DNS does not know the name.
func (c *inquiry) sendersOf(name, mailbox string) (unknown bool) {
	found := FindSenders(c.dns, c.Resolver, name)
	for _, m := range found.Missing {
		c.note("The DNS did not tell in time: " + m + ".")
	}
	c.hidden = found.Hidden
	q := logsearch.Query{Domain: name, Mailbox: strings.ToLower(mailbox)}
	if c.closed = found.Closed; c.closed {
		q.Allowed = func(a netip.Addr) bool {
			return slices.ContainsFunc(found.All, func(s Sender) bool { return s.Prefix.Contains(a) })
		}
	}
	for _, s := range found.All {
		if mailbox == "" && len(q.Clients) < maxClients && slices.Contains(s.Known, ByName) { // a host sends with other names than its own
			q.Clients = append(q.Clients, s.Prefix)
		}
	}
	c.judge(found.All, c.search(q))
	return found.Unknown
}

func (c *inquiry) own(words string) { c.out.Result, c.out.Words = control.ResultOwn, words }
