//go:build linux

package e2e

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// This file has the clients of TestReferenceMessages, and writes their Postfix log.

// An everydayClient is a kind of client that a postmaster is often asked about.
type everydayClient struct {
	title       string
	name        string // its verified reverse DNS, if it has any
	isListed    bool
	isBlocked   bool
	isUnblocked bool // by the operator, at the end
	act         func(*everydaySite)
}

var everydayClients = []everydayClient{
	{title: "A client that has never connected", act: func(*everydaySite) {}},
	{title: "A partner that delivers mail", name: "mail.partner.example", act: func(s *everydaySite) {
		s.log(5, deliveredLines)
	}},
	{title: "A sender that mistypes a recipient", name: "mail.shop.example", act: func(s *everydaySite) {
		s.log(1, unknownRecipientLine)
	}},
	{title: "A newsletter with some outdated addresses", name: "mail.news.example", act: func(s *everydaySite) {
		s.log(15, deliveredLines)
		s.log(6, unknownRecipientLine)
	}},
	{title: "A phone with an old password", act: func(s *everydaySite) {
		s.log(8, failedLoginPrefix+"anna@example.org")
	}},
	{title: "A user who logs in at the second attempt", act: func(s *everydaySite) {
		s.log(1, failedLoginPrefix+"ben@example.org")
		s.log(1, "submission/smtpd[{n}]: 4F{n}: client={client}, sasl_method=PLAIN, sasl_username=ben@example.org")
	}},
	{title: "A listed client that was rejected once", isListed: true, act: func(s *everydaySite) {
		s.log(1, listedLine)
	}},
	{title: "An allowlisted client", act: func(s *everydaySite) {
		s.mustCtl("allow", "add", s.addr.String())
	}},
	{title: "A client that the operator has unblocked", isUnblocked: true, act: func(s *everydaySite) {
		s.log(10, unknownRecipientLine)
		s.awaitBlock(s.addr)
	}},
	{title: "A bot that stops below the threshold", act: func(s *everydaySite) {
		s.log(4, unknownRecipientLine)
	}},
	{title: "A dictionary attack", isBlocked: true, act: func(s *everydaySite) {
		s.log(10, unknownRecipientLine)
	}},
	{title: "A dictionary attack beyond its allowance", isBlocked: true, act: func(s *everydaySite) {
		s.log(51, unknownRecipientLine)
		s.eventually("only other mail is missing for a firewall", func() bool {
			return strings.Contains(s.why(s.addr).ExceededAllowance, "too little mail")
		})
		s.logFrom(netip.MustParseAddr("198.19.0.7"), "unknown", 10, deliveredLines)
		s.log(1, unknownRecipientLine)
		s.eventually("the client is firewalled", func() bool {
			return !s.why(s.addr).Probation.FirewalledUntil.IsZero()
		})
	}},
	{title: "A sender with a very old list", name: "mail.club.example", isBlocked: true, act: func(s *everydaySite) {
		s.log(2, deliveredLines)
		s.log(30, unknownRecipientLine)
	}},
	{title: "A bot that guesses passwords", isBlocked: true, act: func(s *everydaySite) {
		s.log(7, failedLoginPrefix+"name{n}@example.org")
	}},
	{title: "A bot that looks for an open relay", isBlocked: true, act: func(s *everydaySite) {
		s.log(7, rejectedPrefix+"554 5.7.1 <a@site{n}.example>: Relay access denied; "+
			"from=<s@example.net> to=<a@site{n}.example> proto=ESMTP helo=<h.example>")
	}},
	{title: "A listed client that keeps trying", isListed: true, isBlocked: true, act: func(s *everydaySite) {
		s.log(2, listedLine)
	}},
	{title: "A spammer that writes to a spamtrap", isBlocked: true, act: func(s *everydaySite) {
		s.log(1, strings.ReplaceAll(unknownRecipientLine, "name{n}", "trap"))
	}},
	{title: "A sender whose messages are rejected as spam", isBlocked: true, act: func(s *everydaySite) {
		s.log(10, "smtpd[{n}]: 4F{n}: client={client}\n"+
			"cleanup[9]: 4F{n}: milter-reject: END-OF-MESSAGE from {client}: 5.7.1 Spam message rejected; "+
			"from=<s@example.net> to=<user{n}@example.org> proto=ESMTP helo=<h.example>")
	}},
	{title: "A client with 504 rejections in 56 sessions", isBlocked: true, act: func(s *everydaySite) {
		s.log(56, strings.Repeat(rejectedPrefix+"554 5.7.1 <{client}>: Client host rejected: Access denied; "+
			"from=<s@example.net> to=<anna@example.org> proto=ESMTP helo=<h.example>\n", 9))
	}},
	{title: "A client that the operator has blocked", isBlocked: true, act: func(s *everydaySite) {
		s.mustCtl("block", s.addr.String(), "--for", "7d", "--reason", "ticket 4711")
	}},
}

// In these log lines, {n} stands for the number of the session.
const (
	rejectedPrefix    = "smtpd[{n}]: NOQUEUE: reject: RCPT from {client}: "
	failedLoginPrefix = "submission/smtpd[{n}]: warning: {client}: SASL LOGIN authentication failed: " +
		"authentication failure, sasl_username="
	unknownRecipientLine = rejectedPrefix + "550 5.1.1 <name{n}@example.org>: Recipient address rejected: " +
		"User unknown in virtual mailbox table; " +
		"from=<s@example.net> to=<name{n}@example.org> proto=ESMTP helo=<h.example>"
	listedLine = rejectedPrefix + "554 5.7.1 Service unavailable; " +
		"Client host [{addr}] blocked using zen.spamhaus.org; " +
		"from=<s@example.net> to=<anna@example.org> proto=ESMTP helo=<h.example>"
	deliveredLines = "smtpd[{n}]: 4F{n}: client={client}\n" +
		"qmgr[8]: 4F{n}: from=<s@example.net>, size=900, nrcpt=1 (queue active)\n" +
		"virtual[9]: 4F{n}: to=<user{n}@example.org>, relay=virtual, dsn=2.0.0, status=sent (delivered to maildir)\n" +
		"qmgr[8]: 4F{n}: removed"
)

// everydayAddr returns the address of everydayClients[i]. Each client has its own /24, so no network is blocked.
func everydayAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i + 1), 7}) }

// An everydaySite is a mail host whose log the test writes.
type everydaySite struct {
	*rig
	logPath  string
	logTime  time.Time // the time of all log lines
	sessions int
	lines    int

	// These describe the client that is acting.
	addr netip.Addr
	name string
}

// newEverydaySite starts an agent, and lets everydayClients act one after the other.
func newEverydaySite(t *testing.T) *everydaySite {
	s := &everydaySite{rig: newRigWithoutMTA(t, "")}
	s.logPath = filepath.Join(s.dir, "mail.log")
	mustSucceed(t, os.WriteFile(s.logPath, nil, 0o644))
	s.writeConfig("logs: [{file: " + s.logPath + "}]\n" + everydayConfig)
	s.serveDNSRecords(everydayRecords()...)
	s.writeHashSeed()

	// The node is named after the host.
	s.commandPrefix = []string{"unshare", "--uts", "sh", "-c", `hostname mx1 && exec "$@"`, "sh"}
	s.start()
	s.eventually("the large providers have been looked up", func() bool {
		return strings.Contains(s.warnings(), "providers")
	})
	s.awaitLines()

	s.logTime = time.Now()
	for i, client := range everydayClients {
		s.addr = everydayAddr(i)
		s.name = cmp.Or(client.name, "unknown")
		client.act(s)
		if client.isBlocked {
			s.awaitBlock(s.addr)
		}
	}

	// The manual block has saved the state. An earlier unblock could have discarded evidence that was not saved yet.
	for i, client := range everydayClients {
		if client.isUnblocked {
			s.mustCtl("unblock", everydayAddr(i).String())
		}
	}
	return s
}

// writeHashSeed creates a state file with a fixed seed. With a random one, hash collisions would change some scores.
func (s *everydaySite) writeHashSeed() {
	db, err := bolt.Open(filepath.Join(s.dir, "state.db"), 0o600, nil)
	mustSucceed(s.t, err)
	defer db.Close()

	mustSucceed(s.t, db.Update(func(tx *bolt.Tx) error {
		bucket, err := tx.CreateBucket([]byte("extra"))
		if err != nil {
			return err
		}
		return bucket.Put([]byte("seed"), []byte("12345678"))
	}))
}

// why is like rig.why, but faster, because it starts no process.
func (s *everydaySite) why(addr netip.Addr) (why control.Why) {
	mustSucceed(s.t, s.client().Get(s.t.Context(), "/v1/why", url.Values{"prefix": {addr.String()}}, &why))
	return why
}

const everydayConfig = `own_domains: [example.org]
traps: [trap@example.org]
block: {half_life: 7d} # no score changes while the test runs
blocked_page: http://mx1.example.org/blocked
`

// everydayRecords returns the names and the DNSBL entries of everydayClients.
func everydayRecords() []string {
	zone := "2.0.0.127.zen.spamhaus.org A 127.0.0.2\n"
	for i, client := range everydayClients {
		if client.name != "" {
			zone += harness.VerifiedName(everydayAddr(i), client.name)
		}
		if client.isListed {
			zone += fmt.Sprintf("7.%d.18.198.zen.spamhaus.org A 127.0.0.4\n", i+1)
		}
	}
	return strings.Split(strings.TrimSpace(zone), "\n")
}

// log logs n sessions of the acting client, each with the given lines, and waits until the agent has read them.
func (s *everydaySite) log(n int, lines string) {
	s.logFrom(s.addr, s.name, n, lines)
	if strings.HasPrefix(lines, "smtpd") { // clients of the submission port are not looked up
		s.eventually("the client has been looked up", func() bool {
			result := s.why(s.addr).Lists
			return strings.Contains(result, "no PTR") || strings.Contains(result, "verified")
		})
	}
}

// logFrom is like log for any client, but does not wait for its DNS lookup.
func (s *everydaySite) logFrom(addr netip.Addr, name string, n int, lines string) {
	lines = strings.TrimSpace(lines)
	if process, _, _ := strings.Cut(lines, " "); strings.Contains(process, "smtpd") {
		lines = process + " connect from {client}\n" + lines + "\n" + process + " disconnect from {client}"
	}

	var log strings.Builder
	for range n {
		s.sessions++
		fields := strings.NewReplacer("{n}", fmt.Sprint(100000+s.sessions),
			"{client}", fmt.Sprintf("%s[%s]", name, addr), "{addr}", addr.String())
		for line := range strings.SplitSeq(fields.Replace(lines), "\n") {
			fmt.Fprintf(&log, "%s mx1 postfix/%s\n", s.logTime.Format(time.RFC3339), line)
			s.lines++
		}
	}

	file, err := os.OpenFile(s.logPath, os.O_APPEND|os.O_WRONLY, 0)
	mustSucceed(s.t, err)
	defer file.Close()
	_, err = file.WriteString(log.String())
	mustSucceed(s.t, err)
	s.awaitLines()
}

// awaitLines waits until the agent has read the whole log.
func (s *everydaySite) awaitLines() {
	s.eventually("all lines are read", func() bool {
		var status control.Status
		mustSucceed(s.t, s.client().Get(s.t.Context(), "/v1/status", nil, &status))
		inputs := status.Inputs
		return len(inputs) == 1 && inputs[0].State == "following" && int(inputs[0].Lines) == s.lines
	})
}
