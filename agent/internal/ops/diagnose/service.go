// Package diagnose answers the helpdesk question of whether this host blocks or rejects a sender's mail.
//
// The question may be an IP address, a domain, an email address or a pasted bounce (parse_query.go). The package finds
// the sending hosts in the DNS (senders.go) and in the mail logs (log_search.go), and checks each against the block
// table. For an account, it also checks the addresses from which it logs in (logins.go). The first sentence of an
// answer is meant to be read to the customer.
package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// dnsTimeout limits the total time of all DNS lookups for one helpdesk query. Two shorter timeouts keep a domain with
// unresponsive name servers from using up that time: ownershipLookupTimeout limits all lookups that check whether names
// belong to this site, and candidateDomainTimeout limits the lookups for each possible sender domain.
const (
	dnsTimeout             = 5 * time.Second
	ownershipLookupTimeout = 2 * time.Second
	candidateDomainTimeout = time.Second
)

// BlockChecker reports which prefixes are blocked, and why.
type BlockChecker interface {
	Why(p netip.Prefix) (control.Why, error)
	Decide(p netip.Prefix) block.Decision
	Inside(p netip.Prefix, limit int) (blocks []block.Entry, total int)
}

// Service answers helpdesk questions about blocked or rejected senders.
type Service struct {
	Blocklist  BlockChecker
	Resolver   dnsallow.Resolver
	SearchLogs func(context.Context, logsearch.Query) logsearch.Result // nil if the logs cannot be searched
	Peers      logsearch.Peers                                         // nil if this node is not in a cluster
	Site       Site
	Logins     *accounts.Tracker                     // nil if the logins of accounts cannot be looked up
	HashLogin  func(login string) accounts.LoginHash // nil if this node is not in a cluster

	// DelayReason returns why flood protection may delay new connections from an address, as a phrase that follows the
	// address in a sentence. The field is nil if no client is ever delayed.
	DelayReason func(netip.Addr) string
	// PassReason explains why packets of blocked senders are not being dropped, such as a dry run. It is empty if they
	// are dropped.
	PassReason string
	// LockNotice returns a sentence and the state of the lock if an email address belongs to a compromised account. For
	// isLocal, see accounts.LoginKeys. The field may be nil.
	LockNotice func(address string, isLocal bool) (notice, state string)
	Now        func() time.Time
}

// Diagnose answers one helpdesk question. It takes at most a few seconds.
func (s *Service) Diagnose(ctx context.Context, text string) control.Answer {
	q := ParseQuestion(control.AskText(text))
	c := &inquiry{Service: s, ctx: ctx, now: s.Now(), isOnlyInRange: map[netip.Prefix]bool{}}

	// A login name such as john.doe has the form of a domain. It is looked up first, so that it is not sent to the DNS.
	var logins loginFindings
	if q.Kind == Name {
		logins = c.findBlockedLogins(q.Name, notLocal)
	}

	dnsCtx, cancelDNS := context.WithTimeout(ctx, dnsTimeout)
	defer cancelDNS()
	ownershipCtx, cancelOwnership := context.WithTimeout(dnsCtx, ownershipLookupTimeout)
	defer cancelOwnership()
	c.dnsCtx = dnsCtx
	c.ownershipLookupCtx = ownershipCtx

	switch {
	case q.Kind == Address:
		c.diagnosePrefix(q.Prefix)
	case logins.isAccount():
		c.concludeLogin(q.Name, &logins)
	case q.Kind == Name || q.Kind == Mailbox:
		c.diagnoseName(q.Name, q.Mailbox, logins)
	default:
		c.diagnoseText(&q)

		// A single word that revealed nothing may be a login name.
		word := strings.TrimSpace(text)
		if c.answer.Result == control.ResultUnclear && !strings.ContainsAny(word, " \t\r\n") {
			c.diagnoseWord(word)
		}
	}

	c.completeAnswer()
	return c.answer
}

// An inquiry holds the working state while one helpdesk query is diagnosed. Its methods fill in answer in three steps:
// the diagnose methods choose what to look up for a kind of query, the check and search methods add their findings, and
// the conclude methods turn the findings into a result code and a summary.
type inquiry struct {
	*Service
	ctx                context.Context // context for the whole diagnosis
	dnsCtx             context.Context // context for all DNS queries
	ownershipLookupCtx context.Context // context for queries that check whether names belong to this site

	now time.Time

	ownershipLookupCount int      // number of names looked up to check whether they belong to this site
	unresolvedNames      []string // names that may belong to this site but could not be resolved

	dnsSenders     Senders // the hosts that the DNS lists for the queried domain
	isOwnName      bool    // the queried name belongs to this site
	mayBeLoginName bool    // the queried name is not known to be a domain, so it must not be sent to the peers

	// isOnlyInRange is true for a blocked prefix that is listed as a sender only because it lies inside a network of
	// the domain.
	isOnlyInRange map[netip.Prefix]bool

	// searchLogs sets these parts of the sentence about logged mail.
	loggedMailPhrase    string // such as "its most recent message"
	loggedRejectionVerb string // "rejected" or "deferred"

	remedy string // the sentence with a command that ends the answer, if there is one
	answer control.Answer
}

// diagnosePrefix diagnoses a helpdesk query about an IP address or a CIDR prefix.
func (c *inquiry) diagnosePrefix(p netip.Prefix) {
	c.answer.About = control.ShortPrefix(p)
	c.searchLogs(logsearch.Query{Clients: []netip.Prefix{p}})
	c.checkSenders([]Sender{{Prefix: p, FoundBy: []string{ByName}}}, nil)
	if p.IsSingleIP() && c.Site.hasAddr(p.Addr()) {
		c.conclude(control.ResultOwn, c.answer.About+" is one of your own mail servers. "+
			"Look up the sender of the missing mail instead.")
		return
	}
	c.concludeFromFindings()
}

// diagnoseName diagnoses a helpdesk query about a host name, a mail domain or one email address in that domain.
// Without a mailbox, logins has the findings for name as a login name.
func (c *inquiry) diagnoseName(name, mailbox string, logins loginFindings) {
	c.answer.About = cmp.Or(mailbox, name)
	// Check first whether the name belongs to this site, because the DNS timeout may expire during the log search.
	isOwn := c.Site.hasName(name) || c.acceptsMailFor(name)
	c.isOwnName = isOwn

	c.checkSendersOf(name, mailbox)
	if mailbox != "" {
		logins = c.findBlockedLogins(mailbox, isOwn)
	}
	if len(logins.blocked) > 0 && !c.hasBlockedSender() {
		c.answer.Notes = nil // they are about the servers of the domain
	}
	if isOwn || logins.isAccount() {
		onlyLogins := isOwn && logins.isAccount()
		c.dropUnrelatedSenders(&logins, onlyLogins)
	}

	canLookUpLogins := c.Logins != nil
	isOwnMailbox := isOwn && mailbox != ""
	isAccount := canLookUpLogins && (logins.hasAccount || isOwnMailbox)
	mayBeLoginName := canLookUpLogins && mailbox == "" && !hasTopLevelDomain(name)
	switch {
	case len(logins.blocked) > 0:
		c.concludeBlockedLogin(&logins)
		return
	case c.hasBlockedSender():
		c.concludeFromFindings()
	case isAccount && (isOwn || c.dnsSenders.NXDomain):
		c.conclude(control.ResultOwn,
			"It belongs to your site, so if mail to it is missing, look up the sender instead.")
	case isOwn:
		c.conclude(control.ResultOwn,
			c.answer.About+" belongs to your site. Look up the sender of the missing mail instead.")
	case c.dnsSenders.NXDomain && c.answer.Passed == nil && c.answer.Refused == nil:
		c.conclude(control.ResultUnclear, "The name "+name+" does not exist in DNS. Check the spelling.")
	default:
		c.concludeFromFindings()
	}

	// No login is blocked. If the query may be about an account, the answer begins with that.
	if isAccount || mayBeLoginName {
		c.answer.Words = c.noBlockedLoginText(c.answer.About, &logins) + " " + c.answer.Words
	} else if mailbox != "" {
		c.notePeerFailures(&logins) // the account may be on such a peer
	}
}

// maxSearchedClientAddrs limits how many addresses of a host name are searched for in the logs, because each search
// takes time.
const maxSearchedClientAddrs = 4

// checkSendersOf finds the hosts that send mail for name, in the DNS and in the logs, and checks whether they are
// blocked. mailbox is the queried email address in that domain, or "".
func (c *inquiry) checkSendersOf(name, mailbox string) {
	found := FindSenders(c.dnsCtx, c.Resolver, name)
	c.dnsSenders = found
	for _, failure := range found.LookupErrors {
		c.addNote("DNS lookup failed for %s.", failure)
	}

	q := logsearch.Query{Domain: name, Mailbox: strings.ToLower(mailbox)}
	if found.StrictSPF {
		q.IsAuthorized = func(a netip.Addr) bool {
			return slices.ContainsFunc(found.All, func(s Sender) bool { return s.Prefix.Contains(a) })
		}
	}
	for _, s := range found.All {
		// Also search by client address, because a host sends mail for domains other than its own name.
		if mailbox == "" && len(q.Clients) < maxSearchedClientAddrs && slices.Contains(s.FoundBy, ByName) {
			q.Clients = append(q.Clients, s.Prefix)
		}
	}

	c.mayBeLoginName = mailbox == "" && len(found.All) == 0 && !hasTopLevelDomain(name)
	logged := c.searchLogs(q)
	c.checkSenders(found.All, logged)
}

// completeAnswer adds the caveats and the remedy that belong to every kind of query.
func (c *inquiry) completeAnswer() {
	switch c.answer.Result {
	case control.ResultFree, control.ResultRefused, control.ResultUnclear:
		if peers := c.answer.PeersNotSearched; len(peers) > 0 {
			c.answer.Words += " The logs on " + control.SummarizeNames(peers) +
				" were not searched, so a blocked server may have been missed."
		}
	}
	c.addLockNotice()
	if c.remedy != "" {
		c.answer.Summary = c.answer.Words
		c.answer.Words += " " + c.remedy
	}

	c.answer.Now = c.now.UTC()
	if c.answer.Senders == nil {
		c.answer.Senders = []control.AskSender{} // [] in JSON, not null
	}
}

// addLockNotice starts the answer with a notice if it is about a compromised account.
func (c *inquiry) addLockNotice() {
	if c.LockNotice == nil {
		return
	}

	isOwn := c.answer.Result == control.ResultOwn
	notice, state := c.LockNotice(c.answer.About, isOwn || c.isOwnName)
	c.answer.Lock = state
	switch {
	case notice == "":
	case isOwn:
		c.answer.Words = notice
	default:
		c.answer.Words = notice + " " + c.answer.Words
	}
}

// addNote adds a remark to the answer, unless the answer has it already.
func (c *inquiry) addNote(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if !slices.Contains(c.answer.Notes, text) {
		c.answer.Notes = append(c.answer.Notes, text)
	}
}

// conclude sets the result code and the summary of the answer.
func (c *inquiry) conclude(result control.AskResult, words string) {
	c.answer.Result = result
	c.answer.Words = words
}
