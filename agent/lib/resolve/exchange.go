package resolve

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// This file sends the queries of a lookup. queryServers goes through the servers, queryServer makes up to three
// attempts with one of them (with EDNS, without EDNS, and over TCP), and exchange sends one message.

// queryServers tries the servers in order until one answers. If none does, and one of them timed out or sent an invalid
// response, it tries each once more.
func (r *Resolver) queryServers(ctx context.Context, q question, order []*server) (Answer, *Error) {
	lastErr := q.newError(Timeout) // in case ctx is done before any server is queried

	const rounds = 2
retry:
	for range rounds {
		worthRetrying := false
		for _, srv := range order {
			if ctx.Err() != nil {
				break retry
			}

			start := r.opts.Now()
			ans, err := r.queryServer(ctx, q, srv.addr)
			if err == nil {
				ans.QueryDuration = r.opts.Now().Sub(start)
				r.recordResult(srv, nil, ans.QueryDuration)
				return ans, nil
			}

			err.Name = q.name
			err.Type = q.qtype
			err.Server = srv.addr
			if ctx.Err() == nil { // otherwise the server did not get its full time
				r.recordResult(srv, err, 0)
			}

			if err.Kind != Timeout || lastErr.Kind == Timeout { // a timeout is the least informative error
				lastErr = err
			}
			worthRetrying = worthRetrying || err.Kind == Timeout || err.Kind == Mismatch || err.Kind == Malformed
		}
		if !worthRetrying {
			break
		}
	}

	if r.ctx.Err() != nil { // the resolver was closed
		return Answer{}, q.newError(Stopped)
	}
	return Answer{}, lastErr
}

// queryServer queries one server. It uses EDNS if the server supports it, and retries over TCP if the answer was
// truncated.
func (r *Resolver) queryServer(lookupCtx context.Context, q question, addr netip.AddrPort) (Answer, *Error) {
	ctx, cancel := context.WithTimeout(lookupCtx, r.opts.Timeout)
	defer cancel()

	response, err := r.exchange(ctx, q, addr, "udp", withEDNS)
	if err == nil && rejectsEDNS(response.Rcode) {
		response, err = r.exchange(ctx, q, addr, "udp", withoutEDNS)
	}
	if err != nil {
		return Answer{}, err
	}
	if !response.Truncated {
		return r.parseResponse(q, response)
	}

	// The TCP query gets a new timeout, because the UDP query may have used up most of the first one.
	tcpCtx, cancelTCP := context.WithTimeout(lookupCtx, r.opts.Timeout)
	defer cancelTCP()

	response, err = r.exchange(tcpCtx, q, addr, "tcp", withEDNS)
	switch {
	case err != nil && err.Kind == TooLarge:
		return Answer{}, err
	case err != nil:
		return Answer{}, &Error{Kind: Truncated, Err: errors.New(err.Redacted())}
	case response.Truncated:
		return Answer{}, &Error{Kind: Truncated, Err: errors.New("the TCP response was also truncated")}
	}
	return r.parseResponse(q, response)
}

// rejectsEDNS reports whether a response code may mean that the server does not support EDNS.
func rejectsEDNS(rcode int) bool {
	return rcode == dns.RcodeFormatError || rcode == dns.RcodeNotImplemented
}

// Values of the edns parameter.
const (
	withEDNS    = true
	withoutEDNS = false
)

// exchange sends one query and waits for the response.
func (r *Resolver) exchange(
	ctx context.Context, q question, addr netip.AddrPort, network string, edns bool,
) (*dns.Msg, *Error) {
	r.mu.Lock()
	r.queries++
	r.mu.Unlock()

	query := new(dns.Msg).SetQuestion(q.name, q.qtype) // takes the ID from crypto/rand
	if edns {
		query.SetEdns0(ednsSize, false)
	}
	packed, err := query.Pack()
	if err != nil {
		return nil, &Error{Kind: BadName}
	}

	// The socket is connected, so the kernel delivers only datagrams from the server's address and port.
	conn, err := r.opts.Dial(ctx, network, addr.String())
	if err != nil {
		return nil, netError(err)
	}
	defer conn.Close()
	longAgo := time.Unix(1, 0) // as a deadline, it interrupts a read or write in progress
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(longAgo) })
	defer stop()

	if network == "tcp" {
		return exchangeTCP(conn, packed, query)
	}
	return exchangeUDP(conn, packed, query)
}

// A datagram is the buffer for a response. It is much larger than most responses, so the buffers are reused.
type datagram [4096]byte

var datagramPool = sync.Pool{New: func() any { return new(datagram) }}

// exchangeUDP sends a packed query and skips the datagrams that are not a response to it.
func exchangeUDP(conn net.Conn, packed []byte, query *dns.Msg) (*dns.Msg, *Error) {
	if _, err := conn.Write(packed); err != nil {
		return nil, netError(err)
	}

	buf := datagramPool.Get().(*datagram)
	defer datagramPool.Put(buf)

	var strayErr *Error // why the last datagram was skipped; it explains more than the timeout that may follow
	for range maxStrayDatagrams {
		n, err := conn.Read(buf[:])
		if err != nil {
			return nil, cmp.Or(strayErr, netError(err))
		}

		response, decodeErr := decode(bytes.Clone(buf[:n]), query) // the response may refer to its bytes
		if decodeErr == nil || decodeErr.Kind == TooLarge {
			return response, decodeErr
		}
		strayErr = decodeErr
	}
	return nil, strayErr
}

// exchangeTCP sends a packed query and reads one response. Each is preceded by its length (RFC 1035 section 4.2.2).
func exchangeTCP(conn net.Conn, packed []byte, query *dns.Msg) (*dns.Msg, *Error) {
	framed := binary.BigEndian.AppendUint16(nil, uint16(len(packed)))
	framed = append(framed, packed...)
	if _, err := conn.Write(framed); err != nil {
		return nil, netError(err)
	}

	var size uint16
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return nil, netError(err)
	}
	if size > maxTCPSize {
		return nil, &Error{Kind: TooLarge, Err: fmt.Errorf("%d bytes", size)}
	}

	buf := make([]byte, size)
	if _, err := io.ReadFull(conn, buf); err != nil {
		return nil, netError(err)
	}
	return decode(buf, query)
}

// The layout of a message header (RFC 1035 section 4.1.1).
const (
	headerSize   = 12
	responseFlag = 1 << 15
	opcodeMask   = 0xf << 11
	rcodeMask    = 0xf
)

// decode parses a message and checks that it is a response to query. It checks the header before it unpacks the rest.
func decode(b []byte, query *dns.Msg) (*dns.Msg, *Error) {
	var header dns.Header
	if _, err := binary.Decode(b, binary.BigEndian, &header); err != nil {
		return nil, &Error{Kind: Malformed, Err: fmt.Errorf("%d octets", len(b))}
	}

	isQueryResponse := header.Bits&(responseFlag|opcodeMask) == responseFlag
	if header.Id != query.Id || !isQueryResponse || header.Qdcount > 1 {
		return nil, &Error{Kind: Mismatch}
	}

	// A response must repeat the question. The exception is a rejection of EDNS, in which old servers omit it. A
	// response that is too large ends the query, so it gets no such exception.
	isTooLarge := max(header.Ancount, header.Nscount, header.Arcount) > maxRecords
	matchesQuery := echoesQuestion(b, query)
	if header.Qdcount == 0 && !isTooLarge {
		matchesQuery = rejectsEDNS(int(header.Bits & rcodeMask))
	}
	if !matchesQuery {
		return nil, &Error{Kind: Mismatch}
	}
	if isTooLarge {
		return nil, &Error{Kind: TooLarge, Err: fmt.Errorf("%d records", header.Ancount)}
	}

	m := new(dns.Msg)
	if err := m.Unpack(b); err != nil {
		// A truncated response may end in the middle of a record. The retry over TCP fetches all of it.
		if m.Truncated {
			return m, nil
		}
		return nil, &Error{Kind: Malformed, Err: fmt.Errorf("%.100q", err.Error())}
	}
	return m, nil
}

// echoesQuestion reports whether a DNS message repeats the question section of the query. It ignores case.
func echoesQuestion(b []byte, query *dns.Msg) bool {
	name, off, err := dns.UnpackDomainName(b, headerSize)
	if err != nil || len(b) < off+4 { // the type and the class follow the name, with two bytes each
		return false
	}

	q := query.Question[0]
	qtype := binary.BigEndian.Uint16(b[off:])
	qclass := binary.BigEndian.Uint16(b[off+2:])
	return qtype == q.Qtype && qclass == q.Qclass && strings.EqualFold(name, q.Name)
}

// netError classifies a socket error. It reduces a system call's error to its errno, without the addresses.
func netError(err error) *Error {
	netErr, ok := errors.AsType[net.Error](err)
	isTimeout := ok && netErr.Timeout()
	if isTimeout || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &Error{Kind: Timeout}
	}

	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	return &Error{Kind: Network, Err: err}
}
