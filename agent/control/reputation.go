package control

import (
	"cmp"
	"context"
	"net/netip"
	"net/url"
	"time"
)

// If a DNSBL lists one of this site's own addresses, other servers reject the site's mail. The agent therefore looks
// these addresses up regularly, and keeps a history of their listings. This file defines the request for that history.

// Reputation is the response to GET /v1/reputation. It holds the DNSBL status of the site's own addresses, the changes
// in the last year, and all past listings.
type Reputation struct {
	Now      time.Time          `json:"now"`             // time of the response, by the agent's clock
	Own      []OwnAddress       `json:"own"`             // monitored addresses, listed ones first
	Events   []ReputationEvent  `json:"events"`          // listing changes, newest first
	Listings []OwnListing       `json:"listings"`        // listing periods, newest first
	About    *OwnAddressDetails `json:"about,omitempty"` // details of the address, if a single one was queried
}

// OwnAddress is one of the site's own addresses, which the agent monitors on DNSBLs.
type OwnAddress struct {
	Address netip.Addr      `json:"address"`         // monitored IP address of this site
	Asked   time.Time       `json:"asked,omitzero"`  // time of the last DNSBL query
	Next    time.Time       `json:"next,omitzero"`   // time of the next DNSBL query
	Lists   []OwnListStatus `json:"lists"`           // last known result of each DNSBL
	Fit     string          `json:"fit,omitempty"`   // suitability for a customer: yes, wait, no or unknown
	Words   string          `json:"words,omitempty"` // summary of the address's DNSBL history, as a sentence
}

// OwnListStatus is the last known result of one DNSBL for an address. If the latest query failed, the Why field holds
// the reason.
type OwnListStatus struct {
	ListAnswer
	Since   time.Time `json:"since,omitzero"`   // when the DNSBL first returned this result
	Checked time.Time `json:"checked,omitzero"` // when the DNSBL last returned this result
}

// ReputationEvent is a change in the DNSBL listing of one of the site's own addresses.
type ReputationEvent struct {
	Time    time.Time    `json:"time"`            // when the agent observed the change
	Address netip.Addr   `json:"address"`         // IP address of this site whose listing changed
	List    string       `json:"list"`            // DNSBL whose listing changed
	What    string       `json:"what"`            // one of listed, delisted, changed
	Codes   []netip.Addr `json:"codes,omitempty"` // return codes (A records) from the DNSBL
	Words   string       `json:"words,omitempty"` // description of the listing
	TXT     string       `json:"txt,omitempty"`   // TXT record returned by the DNSBL
}

// These are the values of OwnAddress.Fit and OwnAddressDetails.Fit. They rate whether the DNSBL history of one of the
// site's own addresses is clean enough to assign the address to a customer. Clients should treat unknown values like
// FitUnknown.
const (
	FitYes     = "yes"
	FitWait    = "wait" // the address was on a DNSBL until recently
	FitNo      = "no"   // the address is currently on a DNSBL
	FitUnknown = "unknown"
)

// OwnAddressDetails holds the facts to check before one of the site's own addresses is assigned to a customer or used
// to send mail.
type OwnAddressDetails struct {
	Address netip.Addr `json:"address"`         // the address; in IPv6, one address represents a whole /64
	Fit     string     `json:"fit"`             // suitability for a customer: yes, wait, no or unknown
	Words   string     `json:"words"`           // summary of the address's DNSBL history, as a sentence
	Watched []Period   `json:"watched"`         // periods during which the address was monitored on DNSBLs
	Mail    []YearMail `json:"mail,omitempty"`  // messages accepted from the address, by year
	RDNS    string     `json:"rdns"`            // reverse DNS result: verified, none, mismatch or temporary
	Names   []Name     `json:"names,omitempty"` // names from the address's PTR records

	Sends bool     `json:"sends"`          // whether the MTA sends from the address; only then are HELO and SPF checked
	Helo  *OwnHelo `json:"helo,omitempty"` // result of checking the MTA's HELO name
	SPF   []OwnSPF `json:"spf,omitempty"`  // result of the SPF check for each of the site's domains
}

// Period is a time interval.
type Period struct {
	From  time.Time `json:"from"`  // start of the period
	Until time.Time `json:"until"` // end of the period
}

// YearMail is the number of messages accepted from one of the site's own addresses in a year (UTC).
type YearMail struct {
	Year     int `json:"year"`     // calendar year in UTC
	Messages int `json:"messages"` // number of messages accepted from the IP address in that year
}

// OwnHelo is the name that the local MTA sends in HELO and EHLO.
type OwnHelo struct {
	Name string `json:"name"` // name that the local MTA sends in HELO and EHLO
	Fits string `json:"fits"` // whether the name resolves to the address: yes, no or unknown
}

// OwnSPF is the SPF result of an address for one of the site's domains.
type OwnSPF struct {
	Domain string `json:"domain"` // domain whose SPF record was checked
	// Result is one of pass, fail, softfail, neutral, none, temperror and permerror (RFC 7208, section 2.6).
	Result string `json:"result"`
	Why    string `json:"why,omitempty"` // explanation of an error result
}

// OwnListing is a period during which a DNSBL listed one of the site's own addresses.
type OwnListing struct {
	Address netip.Addr   `json:"address"`         // IP address of this site that was listed
	List    string       `json:"list"`            // DNSBL that listed the address
	From    time.Time    `json:"from"`            // start of the listing
	Until   time.Time    `json:"until"`           // end of the listing; if ongoing, when it was last observed
	Open    bool         `json:"open,omitempty"`  // whether the listing is still in effect, as far as is known
	Codes   []netip.Addr `json:"codes,omitempty"` // return codes (A records) from the DNSBL
	Words   string       `json:"words,omitempty"` // description of the listing
}

// maxReputationEvents is the maximum number of events in a Reputation.
const maxReputationEvents = 20_000

func handleReputation(agent Agent, r *request) {
	addr, limit, err := parseReputationQuery(r.URL.Query())
	if err != nil {
		r.reply(nil, err)
		return
	}

	// The DNS checks of an address are slow, so they run before the request takes a slot for a large response.
	var about *OwnAddressDetails
	if addr.IsValid() {
		inspect := func(ctx context.Context) (any, error) { return agent.AboutOwn(ctx, addr) }
		result, err := r.server.lookupSlots.run(r, lookupTimeout, retryHint, inspect)
		if err != nil {
			r.reply(nil, err)
			return
		}
		details := result.(OwnAddressDetails)
		about = &details
	}

	r.replyLarge(func() (any, error) {
		reputation, err := agent.Reputation(addr, limit)
		reputation.About = about
		return reputation, err
	})
}

// parseReputationQuery returns the selected address, which is the zero Addr for all, and the maximum number of events.
func parseReputationQuery(params url.Values) (addr netip.Addr, limit int, err error) {
	limit, err = parseCount("limit", cmp.Or(params.Get("limit"), "100"), 0, maxReputationEvents)
	if err != nil {
		return addr, 0, err
	}
	if text := params.Get("address"); text != "" {
		addr, err = parseAddr(text, "give one IP address, or omit it to list all monitored IP addresses")
	}
	return addr, limit, err
}
