package logsearch

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file decides which lines are about the sender.

// addressNeedle is what all addresses of a prefix begin with, as logs write them.
func addressNeedle(p netip.Prefix) []byte {
	text := p.Addr().String()
	if p.IsSingleIP() {
		return []byte(text)
	}
	if p.Addr().Is4() {
		octets := strings.SplitAfter(text, ".")
		return []byte(strings.Join(octets[:p.Bits()/8], ""))
	}
	return []byte(text[:strings.IndexByte(text, ':')+1])
}

// lowered returns text in lower case. It is valid until the next call. It takes eight bytes at a time, because most of a search is this.
func (s *search) lowered(text []byte) []byte {
	if cap(s.lower) < len(text) {
		s.lower = make([]byte, len(text))
	}
	low := s.lower[:len(text)]
	i := 0
	for ; i+8 <= len(text); i += 8 {
		binary.LittleEndian.PutUint64(low[i:], maillog.Lower8(binary.LittleEndian.Uint64(text[i:])))
	}
	for ; i < len(text); i++ {
		low[i] = byte(maillog.Lower8(uint64(text[i])))
	}
	return low
}

// client says whether all mail from an address is asked for.
func (s *search) client(a netip.Addr) bool {
	return slices.ContainsFunc(s.q.Clients, func(p netip.Prefix) bool { return p.Contains(a) })
}

// about says whether an event is about the sender, and whether it is only about others in the domain of the mailbox.
func (s *search) about(line []byte, e *maillog.Event) (yes, others bool) {
	if s.client(e.Source) {
		return true, false
	}
	sender := strings.ToLower(string(senderIn(line)))
	domain := sender[strings.LastIndexByte(sender, '@')+1:]
	front, ok := strings.CutSuffix(domain, s.q.Domain)
	yes = ok && s.q.Domain != "" && len(domain) < len(sender) && (front == "" || strings.HasSuffix(front, "."))
	return yes, s.q.Mailbox != "" && sender != s.q.Mailbox
}

// senderIn returns the address in MAIL FROM that a line names: "from=<S>" in the logs of Postfix, Sendmail and OpenSMTPD, "F=<S>" and
// "<= S" in Exim's. The client wrote it, and may have written more of these. That gains it nothing: it could send with any name at all.
func senderIn(line []byte) []byte {
	for _, mark := range []string{"from=<", "F=<", "command=\"MAIL FROM:<"} {
		if i := bytes.LastIndex(line, []byte(mark)); i >= 0 {
			s, _, _ := bytes.Cut(line[i+len(mark):], []byte(">"))
			return s
		}
	}
	if _, s, ok := bytes.Cut(line, []byte(" <= ")); ok {
		s, _, _ = bytes.Cut(s, []byte(" "))
		return s
	}
	return nil
}

// refuses says whether an event means that the mail was refused, for now or for good.
func refuses(e *maillog.Event, line []byte) bool {
	switch e.Kind {
	case maillog.UnknownRecipient, maillog.DNSBLReject, maillog.RelayDenied, maillog.NoRDNS, maillog.HeloReject, maillog.SenderReject,
		maillog.RateLimit, maillog.Greylisted, maillog.SpamReject, maillog.Trap, maillog.TooManyErrors:
		return !bytes.Contains(line, []byte("no host name found for IP address")) // Exim may take its mail all the same
	case maillog.Other: // our own faults, among others: a full disk, a failed lookup
		return bytes.Contains(line, []byte("reject: ")) || bytes.Contains(line, []byte("rejected "))
	}
	return false
}
