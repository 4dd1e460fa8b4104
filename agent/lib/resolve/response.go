package resolve

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// parseResponse converts a response to q into an Answer. After following the CNAME records, there are four cases: the
// name does not exist (NXDomain), it has records of the type, it has none (NoData), or the server has only named other
// servers to ask (Lame).
func (r *Resolver) parseResponse(q question, response *dns.Msg) (Answer, *Error) {
	if err := rcodeError(response.Rcode); err != nil {
		return Answer{}, err
	}
	name, ttl, err := followCNAMEs(q, response.Answer)
	if err != nil {
		return Answer{}, err
	}

	if response.Rcode == dns.RcodeNameError { // RFC 6604: NXDOMAIN refers to the name at the end of the CNAME chain
		soaTTL, _ := negativeTTL(name, response.Ns)
		return Answer{NXDomain: true, TTL: r.clampTTL(min(soaTTL, ttl))}, nil
	}

	var answer Answer
	for _, rr := range response.Answer {
		header := rr.Header()
		if header.Rrtype == q.qtype && header.Class == dns.ClassINET && strings.EqualFold(header.Name, name) {
			answer.Records = append(answer.Records, rr)
			ttl = min(ttl, header.Ttl)
		}
	}
	if len(answer.Records) > 0 {
		answer.TTL = r.clampTTL(ttl)
		return answer, nil
	}

	soaTTL, isReferral := negativeTTL(name, response.Ns)
	if isReferral && !response.Authoritative && len(response.Answer) == 0 {
		return Answer{}, &Error{Kind: Lame}
	}
	return Answer{NoData: true, TTL: r.clampTTL(min(soaTTL, ttl))}, nil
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

	name := cmp.Or(dns.RcodeToString[rcode], fmt.Sprintf("rcode %d", rcode))
	return &Error{Kind: Rcode, Err: errors.New(name)}
}

// followCNAMEs returns the name at the end of the CNAME chain and the lowest TTL in the chain.
func followCNAMEs(q question, answer []dns.RR) (name string, ttl uint32, err *Error) {
	name = q.name
	ttl = math.MaxInt32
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
			break // a CNAME of another class makes the chain invalid
		}
		name = strings.ToLower(alias.Target)
		ttl = min(ttl, alias.Hdr.Ttl)
	}
	return "", 0, &Error{Kind: BadCNAMEChain}
}

// negativeTTL returns the TTL of a negative answer, which comes from the SOA record of an enclosing zone (RFC 2308
// section 5). referral is true if the authority section has NS records instead.
func negativeTTL(name string, authority []dns.RR) (ttl uint32, referral bool) {
	hasSOA := false
	for _, rr := range authority {
		switch record := rr.(type) {
		case *dns.SOA:
			if dns.IsSubDomain(strings.ToLower(record.Hdr.Name), name) {
				hasSOA = true
				ttl = min(record.Hdr.Ttl, record.Minttl)
			}
		case *dns.NS:
			referral = true
		}
	}
	return ttl, referral && !hasSOA
}
