package control

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Lookup is the response to GET /v1/lookup. It collects everything known about an address, for a support ticket. It
// never contains the access key of a DNSBL.
type Lookup struct {
	Address  netip.Addr     `json:"address"`  // IP address that was looked up
	Node     string         `json:"node"`     // name of this node
	Now      time.Time      `json:"now"`      // time of the response, by the agent's clock
	Decision block.Decision `json:"decision"` // whether the IP address is blocked, and by which entry
	Words    string         `json:"words"`    // the blocking decision as a sentence

	Lists     []ListAnswer `json:"lists"`     // result of each DNSBL and DNSWL
	Sum       float64      `json:"sum"`       // total points from all lists
	Threshold float64      `json:"threshold"` // score at which a client is blocked

	RDNS      string     `json:"rdns"`                // reverse DNS result: verified, none, mismatch or temporary
	Names     []Name     `json:"names,omitempty"`     // up to 8 names from PTR records
	Allowed   string     `json:"allowed,omitempty"`   // rule that exempts the address from automatic blocks
	Owner     *Owner     `json:"owner,omitempty"`     // AS and country of the address
	AbuseIPDB *AbuseIPDB `json:"abuseipdb,omitempty"` // AbuseIPDB's record, if `abuseipdb` is configured
	Warnings  []string   `json:"warnings,omitempty"`  // caveats, such as that no DNSBL was queried
}

// Name is a host name from the PTR record of an address. It is trustworthy only if it resolves back to that address.
type Name struct {
	Name     string `json:"name"`     // host name in the PTR record
	Verified bool   `json:"verified"` // whether the name resolves back to the address
}

// ListAnswer is the result of looking up an address on one DNSBL or DNSWL.
type ListAnswer struct {
	Zone   string       `json:"zone"`            // DNS zone of the list, without its access key
	Says   string       `json:"says"`            // result: listed, welcome, neutral, clean, unknown or no_ipv6
	Codes  []netip.Addr `json:"codes,omitempty"` // return codes (A records) from the list
	Points float64      `json:"points"`          // points that the result adds to the score
	Words  string       `json:"words,omitempty"` // description of the result
	TXT    string       `json:"txt,omitempty"`   // TXT record returned by the list
	Page   string       `json:"page,omitempty"`  // URL of the list's lookup and delisting page
	Why    string       `json:"why,omitempty"`   // reason why the result is unknown
}

// Lookups query external services and are slow, so their number and duration are limited.
const (
	maxLookups    = 4
	lookupTimeout = 15 * time.Second
)

func handleLookup(agent Agent, r *request) (any, error) {
	prefix, err := block.ParsePrefix(r.URL.Query().Get("address"))
	if err != nil {
		return nil, badRequest(err.Error(), "give one IP address; to resolve a host name, run `dig +short NAME`")
	}
	if !prefix.IsSingleIP() {
		return nil, badRequest(prefix.String()+" is not a single IP address", "look up one IP address in the range")
	}

	return r.server.lookupSlots.run(r, lookupTimeout, retryHint, func(ctx context.Context) (any, error) {
		return agent.Lookup(ctx, prefix.Addr())
	})
}

const retryHint = "try again in a moment"

// lookupLimiter is a semaphore that limits concurrent lookups to its capacity.
type lookupLimiter chan struct{}

// run waits for a free slot, and then returns the result of lookup. The timeout covers both steps. If no slot becomes
// free in time, run returns an error with the given hint.
func (l lookupLimiter) run(
	r *request, timeout time.Duration, hint string, lookup func(context.Context) (any, error),
) (any, error) {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	select {
	case l <- struct{}{}:
		defer func() { <-l }()
		return lookup(ctx)
	case <-ctx.Done():
		return nil, &Error{Status: http.StatusServiceUnavailable, Text: "too many concurrent lookups", Hint: hint}
	}
}
