package control

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// List is one page of block table entries, the response to GET /v1/list. It holds the first matching entries, at most
// 100,000. To get the next page, pass the Next field as the "after" parameter. On later pages, the Total and LeftOut
// fields only indicate whether more entries follow. A list that is sorted, or limited to known clients, has one page.
type List struct {
	Entries []Listed `json:"entries"`            // matching entries on this page, by default newest first
	Total   int      `json:"total"`              // number of matching entries
	LeftOut int      `json:"left_out,omitempty"` // number of matching entries omitted from Entries
	Next    string   `json:"next,omitempty"`     // cursor for the next page; empty on the last page
}

// Listed is one block table entry in a /v1/list response, together with its usage statistics.
type Listed struct {
	block.Listed
	Drops uint64 `json:"drops"` // packets dropped since the prefix was installed; estimated in a packet flood

	// FirewalledUntil is the time until which the block gets no trials on the MX ports. Only /v1/list sets it.
	FirewalledUntil time.Time `json:"firewalled_until,omitzero"`

	Used     uint64    `json:"used,omitempty"`     // blocks that an allowlist entry averted, once per client and hour
	LastUsed time.Time `json:"last_used,omitzero"` // when an allowlist entry last averted a block

	// Summary is the evidence summary of an automatic block in base64, for POST /v1/orders. Only /v1/list sets it.
	Summary []byte `json:"summary,omitempty"`

	// Activity is the blocked client's accepted mail and logins; nil if it has neither and no peer knows it. For a
	// network, it is the sum of its blocked clients.
	Activity *Activity `json:"activity,omitempty"`
}

// Activity is the accepted mail and the successful logins of a client. Their counts cover the time for which the
// agent has had a score for the client, and may be 0 if only a date is known.
type Activity struct {
	Accepted  uint32    `json:"accepted"`            // number of accepted messages
	Logins    uint32    `json:"logins"`              // number of successful logins
	LastMail  time.Time `json:"last_mail,omitzero"`  // start of the last UTC day with accepted mail
	LastLogin time.Time `json:"last_login,omitzero"` // start of the last UTC day with a successful login

	KnownToPeers bool `json:"known_to_peers,omitempty"` // whether a peer has reported the client as a known sender

	// Review compares the client's offences on this node with its mail over the same period, up to now. For a network,
	// it and the following fields describe one client, preferably one that may be legitimate.
	Review          string    `json:"review,omitempty"`
	Offences        int       `json:"offences,omitempty"`          // number of offences in the review
	Since           time.Time `json:"since,omitzero"`              // time of the first of those offences
	MayBeLegitimate bool      `json:"may_be_legitimate,omitempty"` // whether it may be legitimate or a gateway
	Assessment      string    `json:"assessment,omitempty"`        // result of the review in words
}

// maxListRows is the maximum number of entries in a List. It does not apply to the compact form.
const maxListRows = 100_000

func handleList(agent OfflineAgent, r *request) (any, error) {
	params := r.URL.Query()
	query, err := parseListQuery(params)
	if err != nil {
		return nil, err
	}
	options, err := parseListOptions(params)
	if err != nil {
		return nil, err
	}

	query.Brief = params.Get("brief") == "1"

	isCompact := slices.Contains(r.Header["Accept"], compactListType)
	if isCompact {
		query.Limit, _ = strconv.Atoi(params.Get("limit")) // parseListQuery has checked it
	}

	var stream *listStream
	fitsInMemory := !isCompact || query.Limit > 0 && query.Limit <= listBatchSize
	if options.IsPaged() && fitsInMemory {
		stream = listPage(agent, query)
	} else if stream, err = selectList(agent, query, options); err != nil {
		return nil, err
	}

	if isCompact {
		return stream, nil
	}
	return stream.collect(), nil
}

// listPage returns one page of the list in the default order, as a single batch.
func listPage(agent OfflineAgent, query block.Query) *listStream {
	list := agent.List(query)
	stream := &listStream{batches: slices.Values([][]Listed{list.Entries}), leftOut: list.Total - len(list.Entries)}

	// If more entries follow, the next page continues after the last entry of this one.
	if n := len(list.Entries); n > 0 && stream.leftOut > 0 {
		stream.next = list.Entries[n-1].Cursor()
	}
	return stream
}

// counts returns the list without its entries, of which there were n.
func (s *listStream) counts(n int) List {
	next, _ := s.next.MarshalText() // it cannot fail
	return List{Total: n + s.leftOut, LeftOut: max(s.leftOut, 0), Next: string(next)}
}

// collect returns the list with all of its entries.
func (s *listStream) collect() List {
	var entries []Listed
	for batch := range s.batches {
		if entries == nil {
			entries = batch
		} else {
			entries = append(entries, batch...)
		}
	}
	for i := range entries {
		entries[i].Summary = []byte(entries[i].Grounds)
	}

	list := s.counts(len(entries))
	list.Entries = entries
	return list
}

// parseListQuery parses parameters such as within=192.0.2.0/24&cause=dictionary&limit=50.
func parseListQuery(params url.Values) (query block.Query, err error) {
	// These parameters select the entries.
	query.All = params.Get("all") == "1"
	query.Exceptions = params.Get("exceptions") == "1"
	query.Origin = params.Get("origin")
	if text := params.Get("within"); text != "" {
		query.Within, err = parsePrefix(text)
		if err != nil {
			return query, err
		}
	}
	if text := params.Get("cause"); text != "" {
		if err := query.Cause.UnmarshalText([]byte(text)); err != nil {
			return query, badRequest(err.Error(), "")
		}
	}
	if text := params.Get("kind"); text != "" {
		var kind block.Kind
		if err := kind.UnmarshalText([]byte(text)); err != nil {
			return query, badRequest(err.Error(), "")
		}
		query.Kinds = []block.Kind{kind}
	}

	// These select the page.
	if text := params.Get("limit"); text != "" {
		query.Limit, err = strconv.Atoi(text)
		if err != nil || query.Limit < 0 {
			return query, badRequest(fmt.Sprintf("limit %.20q is out of range", text),
				"use a positive number, or 0 for the maximum page size")
		}
	}
	if query.Limit == 0 || query.Limit > maxListRows {
		query.Limit = maxListRows
	}
	if err := query.After.UnmarshalText([]byte(params.Get("after"))); err != nil {
		return query, badRequest(err.Error(), `use the "next" value of the previous response`)
	}
	return query, nil
}
