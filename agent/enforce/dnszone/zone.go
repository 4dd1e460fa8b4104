// Package dnszone serves the block table as a DNSBL (RFC 5782), for hosts without XDP and for Postfix's
// reject_rbl_client. It is an authoritative DNS server for UDP and TCP that looks up each queried address in the block
// table.
//
//	7.2.0.192.bl.example.org.  A    127.0.0.3   (the last octet encodes the cause of the block; see ReturnCode)
//	7.2.0.192.bl.example.org.  TXT  "192.0.2.7 blocked by mx1: dictionary, until 2026-11-23T18:00:00Z"
//
// A second zone is a DNSWL of known senders, for servers that delay or check unknown clients:
//
//	8.2.0.192.known.example.org.  A    127.0.0.3
//	8.2.0.192.known.example.org.  TXT  "192.0.2.8 known to mx1: mail accepted on 12 days"
//
// IPv6 addresses are written as 32 nibbles. As RFC 5782 section 5 requires, 127.0.0.2 and ::ffff:127.0.0.2 are always
// listed, and 127.0.0.1 and ::ffff:127.0.0.1 never are.
//
// Only the configured clients may query, and zone transfers (AXFR) are refused. The responses are too small for
// amplification attacks.
package dnszone

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/door"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// Listing describes the block that covers a listed address.
type Listing struct {
	Prefix netip.Prefix
	Cause  block.Cause
	Until  time.Time // expiry; zero for a permanent block
}

// Options configure a Server.
type Options struct {
	Zone      string         // DNSBL zone, such as bl.example.org (final dot optional); empty disables it
	KnownZone string         // DNSWL zone of known senders; empty disables it
	Listen    netip.AddrPort // address for UDP and TCP; port 0 selects a free port
	// Clients lists the networks that may query. Queries from other addresses get REFUSED (RFC 1035), and their TCP
	// connections are closed.
	Clients []netip.Prefix
	Node    string // name of this host, used in TXT and SOA records
	// Lookup reports whether an address is currently blocked. It is called concurrently, once per query.
	Lookup func(netip.Addr) (Listing, bool)
	// KnownReason returns the reason why an address is a known sender, or "" if it is not. It is called concurrently,
	// once per query.
	KnownReason func(netip.Addr) string
	Log         *slog.Logger
	// ListenUDP and ListenTCP open the sockets.
	ListenUDP func(network string, at *net.UDPAddr) (*net.UDPConn, error)
	ListenTCP func(network string, at *net.TCPAddr) (*net.TCPListener, error)
}

// TTL is how long clients may cache an answer, and therefore how long an unblock takes to reach all of them.
// Postfix's smtpd also caches results until it exits (max_use).
const TTL = time.Minute

const (
	ttlSeconds   = uint32(TTL / time.Second)
	udpSize      = 1232 // largest UDP message; it avoids fragmentation on practically all paths
	maxTXTLength = 255  // of one character string (RFC 1035, section 3.3)
)

// These constants limit the resources that TCP clients can use.
const (
	maxConns          = 256 // maximum number of TCP connections; a new one evicts the one idle longest
	maxQueriesPerConn = 128 // maximum number of queries per TCP connection
)

// idleTimeout is the idle time after which a TCP connection is closed. A test changes it.
var idleTimeout = 5 * time.Second

// ReturnCode returns the DNSBL return code for the cause of a block, from 127.0.0.3 (dictionary attack) to 127.0.0.12
// (manual block). The code 127.0.0.2 is reserved for the RFC 5782 test entry.
func ReturnCode(c block.Cause) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, 2 + byte(c)}) }

// TestEntryTXT is the TXT record of the RFC 5782 test entry. It identifies a DNSBL that is published by mxshield.
const TestEntryTXT = "the test entry of RFC 5782"

var testReturnCode = netip.AddrFrom4([4]byte{127, 0, 0, 2})

// Stats holds the query counters since the server started.
type Stats struct {
	Queries uint64 `json:"queries"`
	Listed  uint64 `json:"listed"`
	Refused uint64 `json:"refused"` // refused queries, plus TCP connections from addresses that may not query
}

// Server is an authoritative DNS server for the DNSBL and DNSWL zones.
type Server struct {
	opts        Options
	zones       []zone
	udpConn     net.PacketConn
	tcpListener net.Listener

	queryCount, listedCount, refusedCount atomic.Uint64
}

// zone is one DNS zone with its lookup function.
type zone struct {
	name   string // zone name in lower case, with the final dot
	lookup lookupFunc
}

// A lookupFunc returns the return code and the TXT record of an address, and reports whether it is listed.
type lookupFunc func(netip.Addr) (code netip.Addr, text string, ok bool)

func (z *zone) nameserver() string { return "ns." + z.name }

// Listen opens the UDP and TCP sockets. Call Run to serve queries on them.
func Listen(o Options) (*Server, error) {
	s := &Server{opts: o}
	for name, lookup := range map[string]lookupFunc{o.Zone: s.lookupBlocked, o.KnownZone: s.lookupKnown} {
		if name == "" {
			continue
		}
		if err := config.CheckZoneName(name); err != nil {
			return nil, err
		}
		s.zones = append(s.zones, zone{name: strings.ToLower(dns.Fqdn(name)), lookup: lookup})
	}

	if err := s.openSockets(); err != nil {
		return nil, s.serveError(err)
	}
	return s, nil
}

// openSockets opens a UDP and a TCP socket on the same port. If the kernel chooses the UDP port, that port may be in
// use for TCP, so it tries several times.
func (s *Server) openSockets() error {
	const maxAttempts = 10
	requested := s.opts.Listen
	for attempt := 1; ; attempt++ {
		udpConn, err := s.opts.ListenUDP("udp", net.UDPAddrFromAddrPort(requested))
		if err != nil {
			return err
		}

		port := udpConn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		addr := netip.AddrPortFrom(requested.Addr(), port)
		tcpListener, err := s.opts.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
		if err == nil {
			s.udpConn = udpConn
			s.tcpListener = tcpListener
			s.opts.Listen = addr
			return nil
		}

		udpConn.Close()
		if requested.Port() != 0 || attempt == maxAttempts {
			return err
		}
	}
}

// serveError adds the name of the zone to the error of a socket.
func (s *Server) serveError(err error) error {
	return fmt.Errorf("cannot serve DNS zone %s: %w", cmp.Or(s.opts.Zone, s.opts.KnownZone), err)
}

// Addr returns the address on which the server listens.
func (s *Server) Addr() netip.AddrPort { return s.opts.Listen }

// Stats returns the current query counters.
func (s *Server) Stats() Stats {
	return Stats{Queries: s.queryCount.Load(), Listed: s.listedCount.Load(), Refused: s.refusedCount.Load()}
}

// Run serves queries until ctx is canceled. It returns an error only if a socket fails before that. If a callback
// panics, Run closes the sockets and panics again.
func (s *Server) Run(ctx context.Context) error {
	group, ctx := task.WithContext(ctx)
	defer group.Wait()

	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		defer group.Recover() // recover here, because package dns runs each query in a goroutine of its own
		s.ServeDNS(w, q)
	})
	servers := []*dns.Server{
		{
			PacketConn:  s.udpConn,
			Handler:     handler,
			ReadTimeout: idleTimeout,
			UDPSize:     udpSize,
		},
		{
			Listener:      door.Listen(s.tcpListener, door.New(maxConns), s.admitConn),
			Handler:       handler,
			ReadTimeout:   idleTimeout,
			WriteTimeout:  idleTimeout,
			IdleTimeout:   func() time.Duration { return idleTimeout },
			MaxTCPQueries: maxQueriesPerConn,
		},
	}

	// Start the servers one by one. Each sends its result to failed when it stops.
	failed := make(chan error, len(servers))
	for _, srv := range servers {
		started := make(chan struct{})
		srv.NotifyStartedFunc = func() { close(started) }
		group.Go(func() { failed <- srv.ActivateAndServe() })
		select {
		case <-started: // a server must have started before it can be shut down
		case err := <-failed:
			failed <- err // put it back for the select below
		}
	}

	// Serve until ctx is canceled or a server fails.
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}

	for _, srv := range servers {
		_ = srv.Shutdown() // fails only if the server was not running
	}
	s.udpConn.Close()
	s.tcpListener.Close()
	if ctx.Err() == nil {
		return s.serveError(err)
	}
	return nil
}

// ServeDNS responds to a query.
func (s *Server) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	s.queryCount.Add(1)
	response := s.buildResponse(clientAddr(w.RemoteAddr()), query)
	if response.Rcode == dns.RcodeRefused {
		s.refusedCount.Add(1)
	}

	// The largest response depends on the transport, and for UDP on what the client has announced with EDNS.
	size := dns.MinMsgSize
	if opt := query.IsEdns0(); opt != nil {
		size = max(size, int(opt.UDPSize()))
	}
	if _, isTCP := w.RemoteAddr().(*net.TCPAddr); isTCP {
		size = dns.MaxMsgSize
	}
	response.Truncate(size)

	err := w.WriteMsg(response)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		s.opts.Log.Debug("cannot send a DNS response", "error", err)
	}
}

// clientAddr returns the IP address of a UDP or TCP client.
func clientAddr(a net.Addr) netip.Addr {
	if u, ok := a.(*net.UDPAddr); ok {
		return u.AddrPort().Addr().Unmap().WithZone("")
	}
	return door.Addr(a)
}

// isAllowedClient reports whether address a may query the server.
func (s *Server) isAllowedClient(a netip.Addr) bool {
	return slices.ContainsFunc(s.opts.Clients, func(p netip.Prefix) bool { return p.Contains(a) })
}

// admitConn reports whether a TCP connection comes from a client that may query the server. Connections from other
// addresses are closed and do not count toward maxConns.
func (s *Server) admitConn(c net.Conn) (door.Client, bool) {
	a := clientAddr(c.RemoteAddr())
	if !s.isAllowedClient(a) {
		s.refusedCount.Add(1)
		return door.Client{}, false
	}
	return door.ClientAt(a), true
}

// buildResponse returns the response to a query from the given client.
func (s *Server) buildResponse(client netip.Addr, query *dns.Msg) *dns.Msg {
	// Reject what is not an ordinary query with one question.
	response := new(dns.Msg).SetReply(query)
	if opt := query.IsEdns0(); opt != nil {
		response.SetEdns0(udpSize, false)
		if opt.Version() != 0 {
			response.Rcode = dns.RcodeBadVers
			return response
		}
	}
	if query.Opcode != dns.OpcodeQuery {
		response.Rcode = dns.RcodeNotImplemented
		return response
	}
	if len(query.Question) != 1 {
		response.Rcode = dns.RcodeFormatError
		return response
	}

	// Answer only permitted clients, and only about names in the zones.
	question := query.Question[0]
	name := strings.ToLower(question.Name)
	zoneIndex := slices.IndexFunc(s.zones, func(z zone) bool { return resolve.InDomain(name, z.name) })
	isInternet := question.Qclass == dns.ClassINET || question.Qclass == dns.ClassANY
	isTransfer := question.Qtype == dns.TypeAXFR || question.Qtype == dns.TypeIXFR
	isSupported := zoneIndex >= 0 && isInternet && !isTransfer
	if !isSupported || !s.isAllowedClient(client) {
		response.Rcode = dns.RcodeRefused
		return response
	}

	// Answer with the records of the requested type. A name that exists without them gets an empty answer.
	response.Authoritative = true
	z := &s.zones[zoneIndex]
	subdomain := strings.TrimSuffix(strings.TrimSuffix(name, z.name), ".")
	records, exists := s.records(z, subdomain, question.Name)
	for _, r := range records {
		if r.Header().Rrtype == question.Qtype || question.Qtype == dns.TypeANY {
			response.Answer = append(response.Answer, r)
		}
	}
	if len(response.Answer) == 0 {
		if !exists {
			response.Rcode = dns.RcodeNameError
		}
		response.Ns = []dns.RR{z.soa(z.name)} // the SOA record enables negative caching (RFC 2308)
	}
	return response
}

// records returns all records of a name and reports whether the name exists. subdomain is the part of the name before
// the zone, such as "7.2.0.192".
func (s *Server) records(z *zone, subdomain, name string) (list []dns.RR, exists bool) {
	switch subdomain {
	case "": // the zone itself
		return []dns.RR{z.soa(name), &dns.NS{Hdr: header(name, dns.TypeNS), Ns: z.nameserver()}}, true
	case "ns": // the zone's name server, which is this server
		a := s.opts.Listen.Addr()
		switch {
		case a.IsUnspecified():
			return nil, true
		case a.Is4():
			return []dns.RR{&dns.A{Hdr: header(name, dns.TypeA), A: a.AsSlice()}}, true
		}
		return []dns.RR{&dns.AAAA{Hdr: header(name, dns.TypeAAAA), AAAA: a.AsSlice()}}, true
	}

	// Any other name is a reversed address. If it is not listed, it exists only as the parent of longer names.
	addr, isPartial := parseReversedAddr(subdomain)
	if !addr.IsValid() {
		return nil, isPartial
	}
	code, text, isListed := lookup(z, addr)
	if !isListed {
		return nil, isPartial
	}

	s.listedCount.Add(1)
	return []dns.RR{
		&dns.A{Hdr: header(name, dns.TypeA), A: code.AsSlice()},
		&dns.TXT{Hdr: header(name, dns.TypeTXT), Txt: []string{text}},
	}, true
}

// lookup returns the return code and TXT record for an address in zone z, and reports whether it is listed. It handles
// the test entries of RFC 5782, whose IPv6 forms are IPv4-mapped addresses.
func lookup(z *zone, a netip.Addr) (code netip.Addr, text string, ok bool) {
	a = a.Unmap()
	switch {
	case a == testReturnCode:
		return testReturnCode, TestEntryTXT, true
	case a.IsLoopback():
		return netip.Addr{}, "", false
	}

	code, text, ok = z.lookup(a)
	return code, text[:min(len(text), maxTXTLength)], ok
}

// knownSenderReturnCode is the DNSWL return code for known senders.
var knownSenderReturnCode = netip.AddrFrom4([4]byte{127, 0, 0, 3})

// lookupKnown is the lookupFunc of the DNSWL zone.
func (s *Server) lookupKnown(a netip.Addr) (code netip.Addr, text string, ok bool) {
	reason := s.opts.KnownReason(a)
	return knownSenderReturnCode, fmt.Sprintf("%s known to %s: %s", a, s.opts.Node, reason), reason != ""
}

// lookupBlocked is the lookupFunc of the DNSBL zone.
func (s *Server) lookupBlocked(a netip.Addr) (code netip.Addr, text string, ok bool) {
	listing, ok := s.opts.Lookup(a)
	if !ok {
		return netip.Addr{}, "", false
	}

	until := "no expiry"
	if !listing.Until.IsZero() {
		until = "until " + listing.Until.UTC().Format(time.RFC3339)
	}
	text = fmt.Sprintf("%s blocked by %s: %s, %s", listing.Prefix, s.opts.Node, listing.Cause, until)
	return ReturnCode(listing.Cause), text, true
}

// header returns the header of a record with the given name and type.
func header(name string, rrtype uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: rrtype, Class: dns.ClassINET, Ttl: ttlSeconds}
}

// soa returns the SOA record of the zone. name is the zone's name, whose upper and lower case may follow the query.
func (z *zone) soa(name string) *dns.SOA {
	return &dns.SOA{
		Hdr:     header(name, dns.TypeSOA),
		Ns:      z.nameserver(),
		Mbox:    "postmaster." + z.name,
		Serial:  uint32(time.Now().Unix()), // arbitrary, because the zone is never transferred
		Refresh: 3600,
		Retry:   600,
		Expire:  86400,
		Minttl:  ttlSeconds,
	}
}

// nibbleLabels matches up to 32 labels of one hexadecimal digit each.
var nibbleLabels = regexp.MustCompile(`^[0-9a-f](\.[0-9a-f]){0,31}$`)

// parseReversedAddr parses the labels before the zone, which are four octets or 32 nibbles in reverse order. For
// example, "7.2.0.192" is 192.0.2.7.
//
// isPartial reports whether the labels could be the end of a longer reversed address, as "2.0.192" is. The server must
// not answer such a name with NXDOMAIN, because resolvers that use QNAME minimisation (RFC 9156) would conclude that
// the longer names do not exist either (RFC 8020).
func parseReversedAddr(subdomain string) (a netip.Addr, isPartial bool) {
	labels := strings.Split(subdomain, ".")
	slices.Reverse(labels)

	areNibbles := nibbleLabels.MatchString(subdomain)
	if areNibbles && len(labels) == 32 {
		b, _ := hex.DecodeString(strings.Join(labels, ""))
		return netip.AddrFrom16([16]byte(b)), false
	}

	// Pad fewer than four labels with zeros, to find out whether they are octets.
	missingOctets := strings.Repeat(".0", max(0, 4-len(labels)))
	a, _ = netip.ParseAddr(strings.Join(labels, ".") + missingOctets)
	areOctets := a.Is4()
	if areOctets && len(labels) == 4 {
		// Four single-digit labels are ambiguous: "1.0.0.2" is the IPv4 address 2.0.0.1, but also the start of an IPv6
		// address in 2001::/16.
		return a, areNibbles
	}
	return netip.Addr{}, areNibbles || areOctets
}
