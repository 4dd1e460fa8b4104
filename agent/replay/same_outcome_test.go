package replay

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// A mailSite is a mail server whose mailboxes are called staff0, staff1 and so on. Its fields say how it replies.
type mailSite struct {
	serverLog
	server *mailServer
	serial int

	client netip.Addr // the client under test
	host   string     // its verified name, or ""

	greylistsRecipients bool
	greylistsMessages   bool // after DATA
	isUserTableDown     bool
}

// activeMailboxes is the number of mailboxes that have had mail before a scenario begins.
const activeMailboxes = 60

// mailboxes returns the addresses of n mailboxes, beginning with the given one.
func mailboxes(first, n int) (addresses []string) {
	for i := range n {
		addresses = append(addresses, fmt.Sprintf("staff%d@example.org", first+i))
	}
	return addresses
}

// unknownNames returns n addresses that do not exist and that no client has tried yet.
func (s *mailSite) unknownNames(n int) (addresses []string) {
	for range n {
		s.serial++
		addresses = append(addresses, fmt.Sprintf("gone%d@example.org", s.serial))
	}
	return addresses
}

// interleave puts one of the few addresses after each equal part of the many.
func interleave(many, few []string) (addresses []string) {
	for i, address := range few {
		from, to := i*len(many)/len(few), (i+1)*len(many)/len(few)
		addresses = append(addresses, many[from:to]...)
		addresses = append(addresses, address)
	}
	return addresses
}

// receive logs one session of a client, and lets a second pass.
func (s *mailSite) receive(client netip.Addr, host string, end transactionEnd, addresses []string) {
	s.serial++
	tx := transaction{client: client, host: host, sender: "info@" + strings.TrimPrefix(host, "mail."), end: end, serial: s.serial}
	if host == "" {
		tx.sender = "info@helo.example"
	}
	if s.greylistsMessages && end == messageDelivered {
		tx.end = messageGreylisted
	}

	for _, address := range addresses {
		result := recipientAccepted
		if s.isUserTableDown || !strings.HasPrefix(address, "staff") {
			result = recipientUnknown
		} else if s.greylistsRecipients {
			result = recipientGreylisted
		}
		tx.recipients = append(tx.recipients, recipientReply{address, result})
	}

	s.server.write(&s.serverLog, &tx)
	s.now = s.now.Add(time.Second)
}

// send logs one message of the client under test.
func (s *mailSite) send(addresses ...string) {
	s.receive(s.client, s.host, messageDelivered, addresses)
}

// sendSingly logs one message of the client under test for each address.
func (s *mailSite) sendSingly(addresses []string) {
	for _, address := range addresses {
		s.send(address)
	}
}

// receiveFromPartners logs a message to each of the first n mailboxes, each from another sender.
func (s *mailSite) receiveFromPartners(n int, pause time.Duration) {
	for i, address := range mailboxes(0, n) {
		partner := netip.AddrFrom4([4]byte{198, 19, byte(i), 25})
		s.receive(partner, fmt.Sprintf("mail.partner%d.example", i), messageDelivered, []string{address})
		s.now = s.now.Add(pause)
	}
}

// These functions say whether a server can play a scenario.
func anyServer(*mailServer) bool              { return true }
func allowsManyRejections(s *mailServer) bool { return s.maxRejections == 0 }
func withGreylisting(s *mailServer) bool      { return s.logsGreylisting }
func withDeferredMessages(s *mailServer) bool { return s.logsDeferredMessage }
func withLargeGreylisting(s *mailServer) bool { return withGreylisting(s) && allowsManyRejections(s) }

// A clientScenario is what one new client does.
type clientScenario struct {
	name      string
	appliesTo func(*mailServer) bool
	play      func(*mailSite)
}

// senderScenarios are played by a client with a verified name, which must not be blocked.
var senderScenarios = []clientScenario{
	{"one message to 50 valid and 12 stale addresses", allowsManyRejections, func(s *mailSite) {
		s.send(interleave(mailboxes(0, 50), s.unknownNames(12))...)
	}},
	{"one message whose 12 stale addresses come first", allowsManyRejections, func(s *mailSite) {
		s.send(slices.Concat(s.unknownNames(12), mailboxes(0, 50))...)
	}},
	{"12 messages, each to 20 valid and 3 stale addresses", anyServer, func(s *mailSite) {
		for i := range 12 {
			s.send(interleave(mailboxes(20*i, 20), s.unknownNames(3))...)
		}
	}},
	{"48 valid and 12 stale addresses, one in each message", anyServer, func(s *mailSite) {
		s.sendSingly(interleave(mailboxes(0, 48), s.unknownNames(12)))
	}},
	{"the same, with greylisted recipients", withGreylisting, func(s *mailSite) {
		s.greylistsRecipients = true
		s.sendSingly(interleave(mailboxes(0, 48), s.unknownNames(12)))
	}},
	{"the same, greylisted after DATA", withDeferredMessages, func(s *mailSite) {
		s.greylistsMessages = true
		s.sendSingly(interleave(mailboxes(0, 48), s.unknownNames(12)))
	}},
	{"one message to 5 greylisted and 12 stale addresses", withLargeGreylisting, func(s *mailSite) {
		s.greylistsRecipients = true
		s.send(interleave(s.unknownNames(12), mailboxes(0, 5))...)
	}},
	{"user table down: one message to 12 active mailboxes", allowsManyRejections, func(s *mailSite) {
		s.isUserTableDown = true
		s.send(mailboxes(0, 12)...)
	}},
	{"user table down: 30 messages to active mailboxes", anyServer, func(s *mailSite) {
		s.isUserTableDown = true
		s.sendSingly(mailboxes(0, 30))
	}},
	{"user table down: 30 messages to quiet mailboxes", anyServer, func(s *mailSite) {
		s.isUserTableDown = true
		s.receiveFromPartners(30, 15*time.Second)
		s.sendSingly(mailboxes(activeMailboxes, 30))
	}},
}

// attackScenarios are played by a client without a name and by one with a name. Both must be blocked.
var attackScenarios = []clientScenario{
	{"12 guesses, one in each session", anyServer, func(s *mailSite) {
		s.sendSingly(s.unknownNames(12))
	}},
	{"16 guesses, four in each session", anyServer, func(s *mailSite) {
		for range 4 {
			s.send(s.unknownNames(4)...)
		}
	}},
	{"150 guesses in each of three sessions", allowsManyRejections, func(s *mailSite) {
		for range 3 {
			s.send(s.unknownNames(150)...)
		}
	}},
	{"four guesses in each message to one known mailbox", anyServer, func(s *mailSite) {
		for range 20 {
			s.send(slices.Concat(mailboxes(0, 1), s.unknownNames(4))...)
		}
	}},
	{"a guess beside four valid recipients, and never a message", anyServer, func(s *mailSite) {
		for i := range 40 {
			s.receive(s.client, s.host, messageNotSent, slices.Concat(mailboxes(i, 4), s.unknownNames(1)))
		}
	}},
	{"four guesses beside one greylisted mailbox", withGreylisting, func(s *mailSite) {
		s.greylistsRecipients = true
		for range 10 {
			s.send(slices.Concat(mailboxes(0, 1), s.unknownNames(4))...)
		}
	}},
	{"four guesses in each message that is greylisted after DATA", withDeferredMessages, func(s *mailSite) {
		s.greylistsMessages = true
		for range 20 {
			s.send(slices.Concat(mailboxes(0, 1), s.unknownNames(4))...)
		}
	}},
	{"guesses after the end of an outage of the user table", anyServer, func(s *mailSite) {
		s.isUserTableDown = true
		s.receiveFromPartners(30, 15*time.Second)
		s.isUserTableDown = false
		s.receiveFromPartners(1, 0)
		s.sendSingly(s.unknownNames(12))
	}},
}

// replay runs the command. It provides a DNS server only if the log lacks the name of the client.
func (s *mailSite) replay(t *testing.T, args ...string) commandResult {
	t.Helper()
	if !s.server.hidesName {
		return replayFiles(t, args...)
	}

	h := newTestHost(t)
	if s.host != "" {
		h.dns.Set(resolvetest.ReverseName(t, s.client.String()), "PTR", s.host+".")
		h.dns.Set(s.host+".", dns.TypeToString[resolve.RecordType(s.client)], s.client.String())
	}
	return runWithConfig(t.Context(), h.configPath, args...)
}

// isBlockedOn replays a scenario after a day of ordinary mail, and reports whether its client gets blocked.
func (sc *clientScenario) isBlockedOn(t *testing.T, server *mailServer, client netip.Addr, host string) bool {
	t.Helper()
	site := &mailSite{server: server, client: client, host: host}
	site.now = time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
	site.receiveFromPartners(activeMailboxes, 20*time.Minute)
	sc.play(site)

	result := site.replay(t, "-o", "json", writeTempFile(t, "mail.log", joinLines(site.lines)))
	result.wantExit(t, 0)

	isBlocked := false
	for line := range strings.Lines(result.stdout) {
		var block struct{ Prefix netip.Prefix } // the last line is the summary, which has no prefix
		if err := json.Unmarshal([]byte(line), &block); err != nil {
			t.Fatal(err)
		}

		if block.Prefix.Contains(client) {
			isBlocked = true
		} else if block.Prefix.IsValid() {
			t.Errorf("another client is blocked: %s", line)
		}
	}
	return isBlocked
}

// TestSameClientHasSameOutcomeOnEveryServer plays the same clients in the log lines of each supported mail server.
func TestSameClientHasSameOutcomeOnEveryServer(t *testing.T) {
	const verifiedName = "mail.newcomer.example"
	clients := []netip.Addr{netip.MustParseAddr("198.18.7.7"), netip.MustParseAddr("2001:db8:7::7")}

	check := func(server *mailServer, sc clientScenario, host string, wantBlock bool) {
		if !sc.appliesTo(server) {
			return
		}
		t.Run(server.name+"/"+sc.name, func(t *testing.T) {
			for _, client := range clients {
				if got := sc.isBlockedOn(t, server, client, host); got != wantBlock {
					t.Errorf("%s with the name %q is blocked: %t, want %t", client, host, got, wantBlock)
				}
			}
		})
	}

	for _, server := range mailServers {
		for _, sc := range senderScenarios {
			check(&server, sc, verifiedName, false)
		}
		for _, sc := range attackScenarios {
			check(&server, sc, "", true)
			check(&server, sc, verifiedName, true)
		}
	}
}
