package replay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

// sendInOneConnection logs a connection to maddy in which the client under test sends a message to each list.
func (s *mailSite) sendInOneConnection(sender string, messages ...[]string) {
	const loggedRejections = 5
	const unknown = `"reason":"User doesn't exist","smtp_code":550,"smtp_enchcode":"5.1.1","smtp_msg":"No"`
	const deferred = `"reason":"try later","smtp_code":451,"smtp_enchcode":"4.7.1","smtp_msg":"No"`
	const refused = `"reason":"reject directive used","smtp_code":554,"smtp_enchcode":"5.7.0","smtp_msg":"No"`
	const notASCII = `"reason":"SMTPUTF8 is required","smtp_code":553,"smtp_enchcode":"5.6.7","smtp_msg":"No"`

	log := s.writer("maddy[801]", "smtp: ")
	peer := fmt.Sprintf(`"src_ip":"%s"`, netip.AddrPortFrom(s.client, uint16(30000+s.serial)))

	rejections := 0
	for _, addresses := range messages {
		s.serial++
		id := fmt.Sprintf(`"msg_id":"%08x"`, s.serial)
		log("incoming message\t"+`{%s,"sender":%q,"src_host":"helo.example",%s}`, id, sender, peer)

		result := "aborted"
		for _, address := range addresses {
			exists := strings.HasPrefix(address, "staff") && !s.isUserTableDown
			if exists && !s.greylistsRecipients {
				log("RCPT ok\t"+`{%s,"rcpt":%q}`, id, address)
				result = "accepted"
				continue
			}

			reply := unknown
			switch {
			case exists:
				reply = deferred
			case strings.HasSuffix(address, "@closed.example"):
				reply = refused
			case strings.HasPrefix(address, "é"):
				reply = notASCII
			}
			rejections++
			if rejections <= loggedRejections {
				log("RCPT error\t"+`{%s,"rcpt":%q,%s}`, id, address, reply)
			}
			if rejections == loggedRejections {
				log("too many RCPT errors, possible dictonary attack\t{%s,%s}", id, peer)
			}
		}

		log("%s\t{%s}", result, id)
		s.now = s.now.Add(time.Minute)
	}
}

// TestLongConnectionToMaddy checks the clients that have more rejected recipients in a connection than maddy logs.
func TestLongConnectionToMaddy(t *testing.T) {
	const sender = "info@newcomer.example"
	singly := func(addresses []string) [][]string { return slices.Collect(slices.Chunk(addresses, 1)) }

	for _, tt := range []struct {
		name      string
		wantBlock bool
		play      func(*mailSite)
	}{
		{"12 guesses", true, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(s.unknownNames(12))...)
		}},
		{"nine stale addresses", false, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(s.unknownNames(9))...)
		}},
		{"three guesses in each transaction", true, func(s *mailSite) {
			s.sendInOneConnection(sender, slices.Collect(slices.Chunk(s.unknownNames(30), 3))...)
		}},
		{"guesses after a message", true, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(slices.Concat(mailboxes(0, 1), s.unknownNames(20)))...)
		}},
		{"guesses after a rejection for another reason", true, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(slices.Concat([]string{"a@closed.example"}, s.unknownNames(15)))...)
		}},
		{"guesses after five malformed recipients", true, func(s *mailSite) {
			malformed := []string{"é1@example.org", "é2@example.org", "é3@example.org", "é4@example.org", "é5@example.org"}
			s.sendInOneConnection(sender, singly(slices.Concat(malformed, s.unknownNames(10)))...)
		}},
		{"two stale addresses, and 100 messages to a closed domain", false, func(s *mailSite) {
			closed := slices.Repeat([]string{"a@closed.example"}, 100)
			s.sendInOneConnection(sender, singly(slices.Concat(s.unknownNames(2), closed))...)
		}},
		{"a first mailing", false, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(interleave(mailboxes(100, 120), s.unknownNames(30)))...)
		}},
		{"eight messages, each to 50 valid and 12 stale addresses in its own connection", false, func(s *mailSite) {
			for i := range 8 {
				s.sendInOneConnection(sender, slices.Concat(s.unknownNames(12), mailboxes(50*i, 50)))
			}
		}},
		{"callouts", false, func(s *mailSite) {
			s.sendInOneConnection("", singly(s.unknownNames(300))...)
		}},
		{"a deferred queue whose fifth recipient is stale", false, func(s *mailSite) {
			s.greylistsRecipients = true
			s.sendInOneConnection(sender, singly(slices.Concat(mailboxes(0, 4), s.unknownNames(1), mailboxes(4, 50)))...)
		}},
		{"a deferred queue with two recipients in each message", false, func(s *mailSite) {
			s.greylistsRecipients = true
			addresses := slices.Concat(s.unknownNames(1), mailboxes(0, 1), s.unknownNames(2), mailboxes(1, 50))
			s.sendInOneConnection(sender, slices.Collect(slices.Chunk(addresses, 2))...)
		}},
		{"a deferred queue that reconnects", false, func(s *mailSite) {
			s.greylistsRecipients = true
			for range 10 {
				s.sendInOneConnection(sender, mailboxes(0, 6))
			}
		}},
		{"alerts for a deleted mailbox", false, func(s *mailSite) {
			s.sendInOneConnection(sender, singly(slices.Repeat(s.unknownNames(1), 60))...)
		}},
		{"user table down", false, func(s *mailSite) {
			s.isUserTableDown = true
			s.sendInOneConnection(sender, singly(mailboxes(0, 60))...)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			maddy := &mailServer{write: writeMaddyLog}
			scenario := clientScenario{play: tt.play}
			for _, client := range []string{"198.18.7.7", "2001:db8:7::7"} {
				if got := scenario.isBlockedOn(t, maddy, netip.MustParseAddr(client), ""); got != tt.wantBlock {
					t.Errorf("%s is blocked: %t, want %t", client, got, tt.wantBlock)
				}
			}
		})
	}
}
