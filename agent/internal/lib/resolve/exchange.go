package resolve

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// queryServers tries the servers in order until one answers. If none does, and one of them timed out or sent an invalid
// response, it tries each once more.
func (r *Resolver) queryServers(ctx context.Context, q question, order []*server) (Answer, error) {
	last := &Error{Kind: NoServer, Name: q.name, Type: q.qtype}
	if len(order) > 0 {
		last.Kind = Timeout // this error is returned if ctx is done before any server is queried
	}
	for round := range 2 {
		again := false
		for _, s := range order {
			if ctx.Err() != nil {
				return Answer{}, r.finalError(q, last)
			}
			start := r.opts.Now()
			ans, err := r.queryServer(ctx, q, s.addr)
			if err == nil {
				ans.QueryDuration = r.opts.Now().Sub(start)
				r.recordResult(s, nil, ans.QueryDuration)
				return ans, nil
			}
			err.Name = q.name
			err.Type = q.qtype
			err.Server = s.addr
			if ctx.Err() == nil {
				r.recordResult(s, err, 0)
			}
			if err.Kind != Timeout || !isInformative(last.Kind) { // a timeout is the least informative error
				last = err
			}
			again = again || err.Kind == Timeout || err.Kind == Mismatch || err.Kind == Malformed
		}
		if round == 0 && !again {
			break
		}
	}
	return Answer{}, r.finalError(q, last)
}

// isInformative reports whether an error of kind k is more specific than a timeout or a missing server.
func isInformative(k Kind) bool { return k != NoServer && k != Timeout }

// finalError returns the error of a failed lookup: the last error, or Stopped if the resolver was closed.
func (r *Resolver) finalError(q question, last *Error) error {
	if r.ctx.Err() != nil {
		return &Error{Kind: Stopped, Name: q.name, Type: q.qtype}
	}
	return last
}

// queryServer queries one server. It uses EDNS if the server supports it, and retries over TCP if the answer was
// truncated.
func (r *Resolver) queryServer(total context.Context, q question, s netip.AddrPort) (Answer, *Error) {
	ctx, cancel := context.WithTimeout(total, r.opts.Timeout)
	defer cancel()
	m, e := r.exchange(ctx, q, s, "udp", true)
	if e == nil && (m.Rcode == dns.RcodeFormatError || m.Rcode == dns.RcodeNotImplemented) {
		m, e = r.exchange(ctx, q, s, "udp", false)
	}
	if e == nil && m.Truncated {
		// The TCP query gets a new timeout, because the UDP query may have used up most of the first one.
		ctx, cancel := context.WithTimeout(total, r.opts.Timeout)
		m, e = r.exchange(ctx, q, s, "tcp", true)
		cancel()
		switch {
		case e != nil && e.Kind != TooLarge:
			return Answer{}, &Error{Kind: Truncated, Err: errors.New(e.Redacted())}
		case e == nil && m.Truncated:
			return Answer{}, &Error{Kind: Truncated, Err: errors.New("the TCP response was also truncated")}
		}
	}
	if e != nil {
		return Answer{}, e
	}
	return r.parseResponse(q, m)
}

// exchange sends one query and waits for the response.
func (r *Resolver) exchange(ctx context.Context, q question, s netip.AddrPort, network string, edns bool) (*dns.Msg, *Error) {
	r.mu.Lock()
	r.queries++
	r.mu.Unlock()
	var id [2]byte
	if _, err := rand.Read(id[:]); err != nil {
		return nil, &Error{Kind: Network, Err: err}
	}
	m := new(dns.Msg)
	m.Id = binary.BigEndian.Uint16(id[:])
	m.RecursionDesired = true
	name := q.name
	if r.opts.MixCase {
		name = mixCase(name)
	}
	m.Question = []dns.Question{{Name: name, Qtype: q.qtype, Qclass: dns.ClassINET}}
	if edns {
		m.SetEdns0(ednsSize, false)
	}
	out, err := m.Pack()
	if err != nil {
		return nil, &Error{Kind: BadName}
	}
	// The socket is connected, so the kernel delivers only datagrams from the server's address and port.
	conn, err := r.opts.Dial(ctx, network, s.String())
	if err != nil {
		return nil, netError(err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	if network == "tcp" {
		return exchangeTCP(conn, out, m)
	}
	if _, err := conn.Write(out); err != nil {
		return nil, netError(err)
	}
	buf := make([]byte, 4096)
	var strayErr *Error
	for range maxStrayDatagrams {
		n, err := conn.Read(buf)
		if err != nil {
			if strayErr != nil {
				return nil, strayErr
			}
			return nil, netError(err)
		}
		in, e := decode(buf[:n], m)
		if e == nil || e.Kind == TooLarge {
			return in, e
		}
		strayErr = e
	}
	return nil, strayErr
}

func exchangeTCP(conn net.Conn, out []byte, m *dns.Msg) (*dns.Msg, *Error) {
	if _, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(out))), out...)); err != nil {
		return nil, netError(err)
	}
	var size [2]byte
	if _, err := io.ReadFull(conn, size[:]); err != nil {
		return nil, netError(err)
	}
	n := int(binary.BigEndian.Uint16(size[:]))
	if n > maxTCPSize {
		return nil, &Error{Kind: TooLarge, Err: fmt.Errorf("%d bytes", n)}
	}
	buf := make([]byte, n)
	if _, err := io.ReadFull(conn, buf); err != nil {
		return nil, netError(err)
	}
	return decode(buf, m)
}

// decode parses a message and checks that it is a response to query. It checks the header before it unpacks the rest.
func decode(b []byte, query *dns.Msg) (*dns.Msg, *Error) {
	if len(b) < 12 {
		return nil, &Error{Kind: Malformed, Err: fmt.Errorf("%d octets", len(b))}
	}
	be := binary.BigEndian
	const response, opcode = 1 << 15, 0xf << 11
	if be.Uint16(b) != query.Id || be.Uint16(b[2:])&response == 0 || be.Uint16(b[2:])&opcode != 0 || be.Uint16(b[4:]) > 1 {
		return nil, &Error{Kind: Mismatch}
	}
	if be.Uint16(b[6:]) > maxRecords || be.Uint16(b[8:]) > maxRecords || be.Uint16(b[10:]) > maxRecords {
		if !echoesQuestion(b, query) {
			return nil, &Error{Kind: Mismatch}
		}
		return nil, &Error{Kind: TooLarge, Err: fmt.Errorf("%d records", be.Uint16(b[6:]))}
	}
	// An error response may omit the question section, because RFC 1035 does not require it and old servers leave it
	// out. A successful response must include it.
	rcode := int(be.Uint16(b[2:]) & 0xf)
	if be.Uint16(b[4:]) == 0 {
		if rcode != dns.RcodeFormatError && rcode != dns.RcodeNotImplemented {
			return nil, &Error{Kind: Mismatch}
		}
	} else if !echoesQuestion(b, query) {
		return nil, &Error{Kind: Mismatch}
	}
	m := new(dns.Msg)
	if err := m.Unpack(b); err != nil {
		// A truncated response may end in the middle of a record. The retry over TCP fetches all of it.
		if m.Truncated && m.Id == query.Id {
			return m, nil
		}
		return nil, &Error{Kind: Malformed, Err: fmt.Errorf("%.100q", err.Error())}
	}
	return m, nil
}

// echoesQuestion reports whether a DNS message repeats the question section of the query. If the query name has
// randomized case (0x20 encoding), the case must match too, because servers copy the question. Otherwise the comparison
// ignores case.
func echoesQuestion(b []byte, query *dns.Msg) bool {
	name, off, err := dns.UnpackDomainName(b, 12)
	if err != nil || len(b) < off+4 {
		return false
	}
	q := query.Question[0]
	be := binary.BigEndian
	if be.Uint16(b[off:]) != q.Qtype || be.Uint16(b[off+2:]) != q.Qclass {
		return false
	}
	if q.Name == strings.ToLower(q.Name) {
		return strings.EqualFold(name, q.Name)
	}
	return name == q.Name
}

// mixCase randomizes the case of each letter (draft-vixie-dnsext-dns0x20). Escapes such as \065 contain no letters and
// are unchanged.
func mixCase(name string) string {
	b := []byte(name)
	randomBits := make([]byte, len(b))
	_, _ = rand.Read(randomBits) // crypto/rand.Read never fails
	for i, c := range b {
		if c >= 'a' && c <= 'z' && randomBits[i]&1 == 1 {
			b[i] = c - 'a' + 'A'
		}
	}
	return string(b)
}

func netError(err error) *Error {
	var ne net.Error
	if errors.As(err, &ne) && ne.Timeout() || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &Error{Kind: Timeout}
	}
	var errno syscall.Errno
	if errors.As(err, &errno) {
		err = errno
	}
	return &Error{Kind: Network, Err: err}
}

// parseResponse converts a response to q into an Answer.
func (r *Resolver) parseResponse(q question, m *dns.Msg) (Answer, *Error) {
	if err := rcodeError(m.Rcode); err != nil {
		return Answer{}, err
	}
	name, ttl, err := followCNAMEs(q, m.Answer)
	if err != nil {
		return Answer{}, err
	}
	if m.Rcode == dns.RcodeNameError { // RFC 6604: NXDOMAIN refers to the name at the end of the CNAME chain
		negative, _ := negativeTTL(name, m.Ns)
		return Answer{NXDomain: true, TTL: r.clampTTL(min(negative, ttl), true)}, nil
	}
	var a Answer
	for _, rr := range m.Answer {
		h := rr.Header()
		if h.Rrtype == q.qtype && h.Class == dns.ClassINET && strings.EqualFold(h.Name, name) {
			a.Records = append(a.Records, rr)
			ttl = min(ttl, h.Ttl)
		}
	}
	if len(a.Records) > 0 {
		a.TTL = r.clampTTL(ttl, false)
		return a, nil
	}
	negative, referral := negativeTTL(name, m.Ns)
	if referral && !m.Authoritative && len(m.Answer) == 0 {
		return Answer{}, &Error{Kind: Lame}
	}
	return Answer{NoData: true, TTL: r.clampTTL(min(negative, ttl), true)}, nil
}

// rcodeError returns the error for a response code, or nil for NOERROR and NXDOMAIN.
func rcodeError(rcode int) *Error {
	switch rcode {
	case dns.RcodeSuccess, dns.RcodeNameError:
		return nil
	case dns.RcodeServerFailure:
		return &Error{Kind: ServFail}
	case dns.RcodeRefused:
		return &Error{Kind: Refused}
	}
	word := dns.RcodeToString[rcode]
	if word == "" {
		word = fmt.Sprintf("rcode %d", rcode)
	}
	return &Error{Kind: Rcode, Err: errors.New(word)}
}

// followCNAMEs returns the name at the end of the CNAME chain and the lowest TTL in the chain.
func followCNAMEs(q question, answer []dns.RR) (name string, ttl uint32, err *Error) {
	name = q.name
	ttl = 1<<31 - 1
	if q.qtype == dns.TypeCNAME {
		return name, ttl, nil
	}
	for range maxCNAMEChain + 1 {
		i := slices.IndexFunc(answer, func(rr dns.RR) bool {
			c, ok := rr.(*dns.CNAME)
			return ok && strings.EqualFold(c.Hdr.Name, name)
		})
		if i < 0 {
			return name, ttl, nil
		}
		alias := answer[i].(*dns.CNAME)
		if alias.Hdr.Class != dns.ClassINET {
			break
		}
		name = strings.ToLower(alias.Target)
		ttl = min(ttl, alias.Hdr.Ttl)
	}
	return "", 0, &Error{Kind: BadCNAMEChain}
}

// negativeTTL returns the TTL of a negative answer, which comes from the SOA record of an enclosing zone (RFC 2308
// section 5). referral is true if the authority section has NS records instead.
func negativeTTL(name string, authority []dns.RR) (ttl uint32, referral bool) {
	soa := false
	for _, rr := range authority {
		switch v := rr.(type) {
		case *dns.SOA:
			if dns.IsSubDomain(strings.ToLower(v.Hdr.Name), name) {
				soa = true
				ttl = min(v.Hdr.Ttl, v.Minttl)
			}
		case *dns.NS:
			referral = true
		}
	}
	return ttl, referral && !soa
}
