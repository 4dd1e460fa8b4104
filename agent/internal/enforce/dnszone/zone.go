// Package dnszone serves the block table as a DNS list (RFC 5782), so that hosts without XDP and Postfix's reject_rbl_client can use
// it. It is an authoritative server, over UDP and TCP. It asks the table for each answer.
//
//	7.2.0.192.bl.example.org.  A    127.0.0.3   (2 + the number of the cause, see Code)
//	7.2.0.192.bl.example.org.  TXT  "192.0.2.7 blocked by mx1: dictionary, until 2026-11-23T18:00:00Z"
//
// A second zone says who is known here, for servers that hold or check strangers:
//
//	8.2.0.192.known.example.org.  A    127.0.0.3
//	8.2.0.192.known.example.org.  TXT  "192.0.2.8 known to mx1: mail accepted on 12 days"
//
// IPv6 addresses have 32 nibbles. By RFC 5782 section 5, 127.0.0.2 and ::ffff:127.0.0.2 are always listed, and 127.0.0.1 and
// ::ffff:127.0.0.1 never.
//
// Only clients may ask, and nobody gets the whole zone (AXFR). Answers are too small for amplification attacks.
package dnszone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/door"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Listing is what the table says of a listed address.
type Listing struct {
	Prefix netip.Prefix
	Cause  block.Cause
	Until  time.Time // zero: no end
}

// Options configure a Server.
type Options struct {
	Zone   string         // for example bl.example.org, with or without the last dot; empty: blocks are not served
	Known  string         // the same for those who are known
	Listen netip.AddrPort // UDP and TCP; port 0 takes one that is free
	// Clients may ask; default: loopback addresses. Others are refused (RFC 1035 REFUSED), and their TCP connections are closed.
	Clients []netip.Prefix
	Node    string // this host's name, in TXT answers and the SOA
	// Lookup says whether packets of an address are dropped now. Many goroutines call it, once per question.
	Lookup func(netip.Addr) (Listing, bool)
	// KnownAs says why an address is known, or "". It is called like Lookup.
	KnownAs func(netip.Addr) string
	Now     func() time.Time
	Log     *slog.Logger
	// ListenUDP and ListenTCP open the sockets. Default: package net's.
	ListenUDP func(network string, at *net.UDPAddr) (*net.UDPConn, error)
	ListenTCP func(network string, at *net.TCPAddr) (*net.TCPListener, error)
}

// TTL is how long clients may cache an answer. After this time an unblock is known everywhere.
const TTL = time.Minute

// Bounds of the server.
const (
	maxConns    = 256             // TCP connections at once; for the next one, package door closes the one that was silent longest
	idleTimeout = 5 * time.Second // of a TCP connection
	maxQueries  = 128             // on one TCP connection
)

// Code is the answer for a cause, from 127.0.0.3 (dictionary) to 127.0.0.12 (manual). 127.0.0.2 is only the test entry.
func Code(c block.Cause) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, 2 + byte(c)}) }

// TestEntry is the text of the test entry. By it one knows a list that an mxshield publishes, from 0.1.0 on.
const TestEntry = "the test entry of RFC 5782"

var testCode = netip.AddrFrom4([4]byte{127, 0, 0, 2})

// Stats counts questions since the start.
type Stats struct {
	Queries uint64 `json:"queries"`
	Listed  uint64 `json:"listed"`
	Refused uint64 `json:"refused"` // with TCP connections from other addresses than the clients
}

// Server serves a zone.
type Server struct {
	o       Options
	zones   []served
	packets net.PacketConn
	conns   net.Listener

	queries, listed, refused atomic.Uint64
}

// served is a zone.
type served struct {
	name string // lower case, with the last dot
	find func(netip.Addr) (code netip.Addr, text string, ok bool)
}

func (z *served) ns() string { return "ns." + z.name }

// Listen opens the sockets. Run serves them.
func Listen(o Options) (*Server, error) {
	if len(o.Clients) == 0 {
		o.Clients = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.ListenUDP == nil {
		o.ListenUDP = net.ListenUDP
	}
	if o.ListenTCP == nil {
		o.ListenTCP = net.ListenTCP
	}
	s := &Server{o: o}
	for name, find := range map[string]func(netip.Addr) (netip.Addr, string, bool){o.Zone: s.blocked, o.Known: s.known} {
		if name == "" {
			continue
		}
		if err := CheckName(name); err != nil {
			return nil, err
		}
		s.zones = append(s.zones, served{strings.ToLower(dns.Fqdn(name)), find})
	}
	// UDP and TCP need the same port. If the kernel chooses one for UDP, it may be taken for TCP.
	var err error
	for range 10 {
		var packets *net.UDPConn
		if packets, err = o.ListenUDP("udp", net.UDPAddrFromAddrPort(o.Listen)); err != nil {
			return nil, fmt.Errorf("serve the DNS zone %s: %w", cmp.Or(o.Zone, o.Known), err)
		}
		at := netip.AddrPortFrom(o.Listen.Addr(), packets.LocalAddr().(*net.UDPAddr).AddrPort().Port())
		var l net.Listener
		if l, err = o.ListenTCP("tcp", net.TCPAddrFromAddrPort(at)); err == nil {
			s.packets, s.conns, s.o.Listen = packets, l, at
			return s, nil
		}
		packets.Close()
		if o.Listen.Port() != 0 {
			break
		}
	}
	return nil, fmt.Errorf("serve the DNS zone %s: %w", cmp.Or(o.Zone, o.Known), err)
}

// maxName leaves room for 32 nibbles and their dots (RFC 1035: 255 bytes on the wire).
const maxName = 253 - 64

// CheckName says what is wrong with the name of a zone.
func CheckName(name string) error {
	labels, ok := dns.IsDomainName(name)
	switch {
	case !ok || name == "" || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' || r == '\\' }):
		return fmt.Errorf("%.80q is no DNS name", name)
	case labels < 2:
		return fmt.Errorf("%.80q is a top-level domain", name)
	case len(name) > maxName:
		return fmt.Errorf("%.80q... is too long: %d bytes, and the nibbles of an address come in front", name, len(name))
	}
	return nil
}

// Addr is where the server listens.
func (s *Server) Addr() netip.AddrPort { return s.o.Listen }

// Stats returns the counters.
func (s *Server) Stats() Stats {
	return Stats{Queries: s.queries.Load(), Listed: s.listed.Load(), Refused: s.refused.Load()}
}

// Run serves until ctx ends. It returns an error only if a socket fails before that. After a panic in a callback it
// closes the sockets and repeats the panic.
func (s *Server) Run(ctx context.Context) error {
	g, ctx := task.WithContext(ctx)
	defer g.Wait()
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		defer g.Recover() // the library starts a goroutine for each query
		s.ServeDNS(w, q)
	})
	servers := []*dns.Server{
		{PacketConn: s.packets, Handler: handler, ReadTimeout: idleTimeout, UDPSize: 1232},
		{Listener: door.Listen(s.conns, door.New(maxConns), s.who), Handler: handler, ReadTimeout: idleTimeout, WriteTimeout: idleTimeout, MaxTCPQueries: maxQueries, IdleTimeout: func() time.Duration { return idleTimeout }},
	}
	failed := make(chan error, len(servers))
	for _, srv := range servers {
		started := make(chan struct{})
		srv.NotifyStartedFunc = func() { close(started) }
		g.Go(func() { failed <- srv.ActivateAndServe() })
		select {
		case <-started: // only what has started can be shut down
		case err := <-failed:
			failed <- err
		}
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	for _, srv := range servers {
		_ = srv.Shutdown() // it says so if it was not running
	}
	s.packets.Close()
	s.conns.Close()
	if ctx.Err() == nil {
		return fmt.Errorf("serve the DNS zone %s: %w", cmp.Or(s.o.Zone, s.o.Known), err)
	}
	return nil
}

// ServeDNS answers a message. The library has checked that it has exactly one question.
func (s *Server) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	s.queries.Add(1)
	m := s.answer(addrOf(w.RemoteAddr()), q)
	if m.Rcode == dns.RcodeRefused {
		s.refused.Add(1)
	}
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = max(size, int(opt.UDPSize()))
	}
	if _, tcp := w.RemoteAddr().(*net.TCPAddr); tcp {
		size = dns.MaxMsgSize
	}
	m.Truncate(min(size, dns.MaxMsgSize))
	if err := w.WriteMsg(m); err != nil && !errors.Is(err, net.ErrClosed) {
		s.o.Log.Debug("answer a DNS question", "error", err)
	}
}

// addrOf returns the address of a client.
func addrOf(a net.Addr) netip.Addr {
	if u, ok := a.(*net.UDPAddr); ok {
		return u.AddrPort().Addr().Unmap().WithZone("")
	}
	return door.Addr(a)
}

// client says whether an address may ask.
func (s *Server) client(a netip.Addr) bool {
	return slices.ContainsFunc(s.o.Clients, func(p netip.Prefix) bool { return p.Contains(a) })
}

// who admits clients to TCP connections. Others take no place.
func (s *Server) who(c net.Conn) (door.Caller, bool) {
	a := addrOf(c.RemoteAddr())
	if !s.client(a) {
		s.refused.Add(1)
		return door.Caller{}, false
	}
	return door.At(a), true
}

func (s *Server) answer(from netip.Addr, q *dns.Msg) *dns.Msg {
	m := new(dns.Msg)
	m.SetReply(q)
	m.Rcode = dns.RcodeSuccess
	if opt := q.IsEdns0(); opt != nil {
		m.SetEdns0(1232, false)
		if opt.Version() != 0 {
			m.Rcode = dns.RcodeBadVers
			return m
		}
	}
	if q.Opcode != dns.OpcodeQuery {
		m.Rcode = dns.RcodeNotImplemented
		return m
	}
	if len(q.Question) != 1 {
		m.Rcode = dns.RcodeFormatError
		return m
	}
	question := q.Question[0]
	name := strings.ToLower(question.Name)
	at := slices.IndexFunc(s.zones, func(z served) bool { return name == z.name || strings.HasSuffix(name, "."+z.name) })
	if at < 0 || question.Qclass != dns.ClassINET && question.Qclass != dns.ClassANY ||
		question.Qtype == dns.TypeAXFR || question.Qtype == dns.TypeIXFR ||
		!s.client(from) {
		m.Rcode = dns.RcodeRefused
		return m
	}
	m.Authoritative = true
	z := &s.zones[at]
	records, exists := s.records(z, strings.TrimSuffix(strings.TrimSuffix(name, z.name), "."), question.Name)
	for _, r := range records {
		if t := r.Header().Rrtype; t == question.Qtype || question.Qtype == dns.TypeANY {
			m.Answer = append(m.Answer, r)
		}
	}
	if len(m.Answer) == 0 {
		if !exists {
			m.Rcode = dns.RcodeNameError
		}
		m.Ns = []dns.RR{s.soa(z)} // lets clients cache that there is no entry (RFC 2308)
	}
	return m
}

// records returns the records of a name, and whether the name exists. below is the part of the name in front of the zone.
func (s *Server) records(z *served, below, name string) (list []dns.RR, exists bool) {
	header := func(t uint16) dns.RR_Header {
		return dns.RR_Header{Name: name, Rrtype: t, Class: dns.ClassINET, Ttl: uint32(TTL / time.Second)}
	}
	switch below {
	case "":
		soa := s.soa(z)
		soa.Hdr.Name = name
		return []dns.RR{soa, &dns.NS{Hdr: header(dns.TypeNS), Ns: z.ns()}}, true
	case "ns":
		a := s.o.Listen.Addr()
		switch {
		case a.IsUnspecified():
			return nil, true
		case a.Is4():
			return []dns.RR{&dns.A{Hdr: header(dns.TypeA), A: a.AsSlice()}}, true
		}
		return []dns.RR{&dns.AAAA{Hdr: header(dns.TypeAAAA), AAAA: a.AsSlice()}}, true
	}
	addr, part := parse(below)
	if !addr.IsValid() {
		return nil, part
	}
	code, text, ok := lookup(z, addr)
	if !ok {
		return nil, part
	}
	s.listed.Add(1)
	list = []dns.RR{&dns.A{Hdr: header(dns.TypeA), A: code.AsSlice()}, &dns.TXT{Hdr: header(dns.TypeTXT), Txt: []string{text}}}
	return list, true
}

// lookup returns the entry of an address. The test entries of IPv6 are IPv4-mapped.
func lookup(z *served, a netip.Addr) (code netip.Addr, text string, ok bool) {
	switch plain := a.Unmap(); {
	case plain == testCode:
		return testCode, TestEntry, true
	case plain.IsLoopback():
		return netip.Addr{}, "", false
	}
	code, text, ok = z.find(a.Unmap())
	return code, text[:min(len(text), 255)], ok
}

// knownCode is the answer for those who are known.
var knownCode = netip.AddrFrom4([4]byte{127, 0, 0, 3})

func (s *Server) known(a netip.Addr) (code netip.Addr, text string, ok bool) {
	why := s.o.KnownAs(a)
	return knownCode, fmt.Sprintf("%s known to %s: %s", a, s.o.Node, why), why != ""
}

func (s *Server) blocked(a netip.Addr) (code netip.Addr, text string, ok bool) {
	l, ok := s.o.Lookup(a)
	if !ok {
		return netip.Addr{}, "", false
	}
	until := "until somebody unblocks it"
	if !l.Until.IsZero() {
		until = "until " + l.Until.UTC().Format(time.RFC3339)
	}
	return Code(l.Cause), fmt.Sprintf("%s blocked by %s: %s, %s", l.Prefix, s.o.Node, l.Cause, until), true
}

func (s *Server) soa(z *served) *dns.SOA {
	return &dns.SOA{
		Hdr: dns.RR_Header{Name: z.name, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: uint32(TTL / time.Second)},
		Ns:  z.ns(), Mbox: "postmaster." + z.name,
		Serial:  uint32(s.o.Now().Unix()), // nobody transfers it
		Refresh: 3600, Retry: 600, Expire: 86400, Minttl: uint32(TTL / time.Second),
	}
}

// parse reads the labels in front of the zone: four octets or 32 nibbles, the last one first. part says that the name may be the
// end of longer ones. Such a name exists without records, because resolvers that send minimised questions (RFC 9156) would take
// the longer ones for missing otherwise (RFC 8020).
func parse(below string) (a netip.Addr, part bool) {
	labels := strings.Split(below, ".")
	if len(labels) > 32 {
		return netip.Addr{}, false
	}
	nibbles, octets := true, len(labels) <= 4
	var v6 [16]byte
	var v4 [4]byte
	for i, l := range slices.Backward(labels) {
		at := len(labels) - 1 - i // of the address, from its front
		if n, ok := nibble(l); ok && nibbles {
			v6[at/2] |= n << (4 * (1 - at%2))
		} else {
			nibbles = false
		}
		if n, ok := octet(l); ok && octets {
			v4[at] = n
		} else {
			octets = false
		}
	}
	switch {
	case len(labels) == 32 && nibbles:
		return netip.AddrFrom16(v6), false
	case len(labels) == 4 && octets:
		return netip.AddrFrom4(v4), nibbles // 1.0.0.2 is 2.0.0.1, and the beginning of 2001::/16
	}
	return netip.Addr{}, nibbles || octets
}

func nibble(l string) (byte, bool) {
	if len(l) != 1 {
		return 0, false
	}
	switch c := l[0]; {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	}
	return 0, false
}

// octet reads a number from 0 to 255 without leading zeros.
func octet(l string) (byte, bool) {
	if len(l) == 0 || len(l) > 3 || len(l) > 1 && l[0] == '0' {
		return 0, false
	}
	n := 0
	for _, c := range []byte(l) {
		if c < '0' || c > '9' {
			return 0, false
		}
		n = n*10 + int(c-'0')
	}
	return byte(n), n <= 255
}
