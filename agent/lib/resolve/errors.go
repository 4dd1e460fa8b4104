package resolve

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/miekg/dns"
)

// Kind classifies the failure of a lookup.
type Kind uint8

// Values of Kind. All except BadName are temporary.
const (
	Timeout       Kind = iota + 1 // no response arrived in time
	Network                       // the query could not be sent, or the connection broke
	ServFail                      // the server returned SERVFAIL (RFC 1035 rcode 2)
	Refused                       // the server returned REFUSED (rcode 5)
	Rcode                         // the server returned an error rcode other than SERVFAIL or REFUSED
	Truncated                     // the UDP response was truncated and the TCP retry failed
	Mismatch                      // all responses had the wrong ID or question: spoofing or a broken server
	Malformed                     // the response is unparsable or inconsistent
	TooLarge                      // the response exceeds 16 KiB or 256 records
	BadCNAMEChain                 // the CNAME chain loops or has more than 8 links
	Lame                          // the server returned a referral instead of recursing
	BadName                       // the name is not a valid domain name
	Stopped                       // the caller canceled the lookup, or the resolver was closed
)

var kindMessages = [...]string{
	Timeout:       "query timed out",
	Network:       "server unreachable",
	ServFail:      "SERVFAIL",
	Refused:       "REFUSED",
	Rcode:         "server returned an error",
	Truncated:     "response truncated and TCP retry failed",
	Mismatch:      "response does not match the query (possibly spoofed)",
	Malformed:     "malformed response",
	TooLarge:      "response too large",
	BadCNAMEChain: "CNAME chain loops or is too long",
	Lame:          "server is not recursive (returned a referral)",
	BadName:       "invalid domain name",
	Stopped:       "query canceled",
}

func (k Kind) String() string { return kindMessages[k] }

// Error describes a failed lookup.
type Error struct {
	Kind   Kind
	Name   string // query name; may contain a DNSBL access key, which the Redacted method omits
	Type   uint16
	Server netip.AddrPort // last server queried; invalid if there was none
	Err    error          // underlying error or nil; never contains the query name
}

// Redacted returns the error message without the query name.
func (e *Error) Redacted() string {
	s := e.Kind.String()
	if e.Server.IsValid() {
		s += " (" + e.Server.String() + ")"
	}
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *Error) Error() string {
	return fmt.Sprintf("cannot look up %s %q: %s", dns.Type(e.Type), e.Name, e.Redacted())
}

func (e *Error) Unwrap() error { return e.Err }

// HintText returns troubleshooting advice for the operator, or "".
func (e *Error) HintText() string {
	switch e.Kind {
	case Timeout, Network:
		return "check that the resolver in dns.resolvers (or /etc/resolv.conf) is running and reachable"
	case Refused, Lame:
		return "allow recursive queries from this host on the resolver (allow-recursion, access-control)"
	case Truncated:
		return "open TCP port 53 to the resolver"
	}
	return ""
}

// ErrBusy is wrapped in an Error of kind Stopped if the query was never sent because too many were in flight.
var ErrBusy = errors.New("too many queries in flight")

// Temporary reports whether err is a lookup error after which a later lookup may succeed. Such an error implies nothing
// about the name.
func Temporary(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Kind != BadName
}
