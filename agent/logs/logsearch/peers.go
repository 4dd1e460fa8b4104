package logsearch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file extends the search for a sender to the other nodes of a cluster, because the sender's mail may have gone to
// any of them. The requesting node calls SearchPeers. Each peer runs a Responder on its own logs, and responds
// with the last acceptance and the last rejection of each client address that matches the query.

// These timeouts apply to a log search across the cluster. A peer searches its logs for at most peerSearchTimeout, and
// the requesting node waits for at most peerTimeout.
const (
	peerSearchTimeout = 4 * time.Second
	peerTimeout       = 6 * time.Second
)

// peerRequest is the log search request that is sent to a peer. It carries no email address.
type peerRequest struct {
	Domain   string         `json:"domain"`
	Clients  []netip.Prefix `json:"mail_of,omitempty"`
	Servers  []netip.Prefix `json:"mail_servers,omitempty"`
	Mailbox  string         `json:"mailbox_hash,omitempty"`
	KeyCheck string         `json:"mailbox_key_check,omitempty"` // the hash of "", which shows whether the keys are equal
}

// These constants limit Query.Clients and Query.Servers, because the search for each takes time.
const (
	MaxClients = 4
	MaxServers = 256
)

// peerResponse is a peer's search result. It contains no log lines or email addresses. It lists the events of each
// client address separately, because only the requesting node knows which addresses the domain's SPF record authorizes.
type peerResponse struct {
	Error  string      `json:"error,omitempty"`
	Events []peerEvent `json:"events,omitempty"`
	Since  time.Time   `json:"since,omitzero"`
	Whole  bool        `json:"whole,omitempty"`

	ByMailbox bool `json:"by_mailbox,omitempty"` // the events tell the requested mailbox from others

	// These fields are only sent. Without them, a peer may assume that this node cannot search for clients or servers.
	ByClient bool `json:"by_client,omitempty"`
	ByServer bool `json:"by_server,omitempty"`
}

// A peerEvent is the last acceptance or the last rejection of mail from one source.
type peerEvent struct {
	Source   netip.Addr `json:"source"`
	Time     time.Time  `json:"time"`
	Accepted bool       `json:"accepted,omitempty"`
	Kind     string     `json:"kind"`

	Temporary    bool            `json:"temporary,omitempty"`
	AtConnect    bool            `json:"at_connect,omitempty"`
	OmitsSender  bool            `json:"omits_sender,omitempty"`
	Queued       bool            `json:"queued,omitempty"`
	MayHaveLeft  bool            `json:"may_have_left,omitempty"`
	Failure      maillog.Failure `json:"failure,omitempty"`
	Partial      bool            `json:"partial,omitempty"`
	RestQueued   bool            `json:"rest_queued,omitempty"`
	Reason       string          `json:"reason,omitempty"` // a fixed phrase, and never text from the log
	DNSBLFailed  bool            `json:"dnsbl_failed,omitempty"`
	Submission   bool            `json:"submission,omitempty"`
	OtherMailbox bool            `json:"other_mailbox,omitempty"`
}

type eventKey struct {
	source                 netip.Addr
	accepted, otherMailbox bool
}

// recordPeerEvent keeps m for the response to a peer, unless a later one with the same source and outcome is known.
func (r *Result) recordPeerEvent(m Match) {
	if r.events == nil {
		r.events = map[eventKey]Match{}
	}
	key := eventKey{m.Source, m.IsAccepted(), m.isOtherMailbox}
	if !m.Time.Before(r.events[key].Time) {
		r.events[key] = m
	}
}

// maxPeerEvents limits the events in a response. A peer rejects one with more.
const maxPeerEvents = 2 * maxSources

// peerEvents returns the matches for the response to a peer. The sender's latest messages are always among them, even
// if their hosts did not fit into Sources. Failures come first, because a peer may keep the first of two equal times.
func (r *Result) peerEvents() []Match {
	var events []Match
	for _, m := range []*Match{r.Rejected, r.Accepted, r.Others.Rejected, r.Others.Accepted} {
		if m != nil {
			events = append(events, *m)
			delete(r.events, eventKey{m.Source, m.IsAccepted(), m.isOtherMailbox})
		}
	}

	events = append(events, slices.SortedFunc(maps.Values(r.events), newestFirst)...)
	return events[:min(len(events), maxPeerEvents)]
}

// A Responder answers the log searches of peers.
type Responder struct {
	Inputs      []stream.Input
	Formats     []*format.Format            // see Query.Formats
	Hash        func(mailbox string) string // see Query.Hash
	IsOwnDomain func(name string) bool      // see Query.IsOwnDomain
	// Recognize returns the kind of a match and a fixed phrase for its reason, as far as its text decides them.
	Recognize func(*Match) (maillog.Kind, string)
}

// Respond runs the search in a peer's request and returns the encoded response, which can hold both events and an error.
func (r *Responder) Respond(ctx context.Context, request []byte) []byte {
	b, _ := json.Marshal(r.search(ctx, request)) // cannot fail: log timestamps are within the range of RFC 3339
	return b
}

func (r *Responder) search(ctx context.Context, request []byte) peerResponse {
	var q peerRequest
	err := json.Unmarshal(request, &q)
	domain, hasDomain := resolve.NormalizeHostName(q.Domain)
	isInvalid := func(p netip.Prefix) bool { return !p.IsValid() }
	clients := slices.DeleteFunc(q.Clients, isInvalid)
	servers := slices.DeleteFunc(q.Servers, isInvalid)
	if err != nil || !hasDomain && len(clients) == 0 || len(clients) > MaxClients || len(servers) > MaxServers {
		return peerResponse{Error: "peer cannot parse the request", ByClient: true}
	}

	query := Query{Clients: clients, Servers: servers, Hash: r.Hash, IsOwnDomain: r.IsOwnDomain, isFromPeer: true}
	query.Formats = r.Formats
	if hasDomain {
		query.Domain = domain
	}
	if q.Mailbox != "" && r.Hash != nil && q.KeyCheck == r.Hash("") {
		query.Mailbox = q.Mailbox
		query.isHashed = true
	}

	ctx, cancel := context.WithTimeout(ctx, peerSearchTimeout)
	defer cancel()
	found := Search(ctx, r.Inputs, query)

	response := peerResponse{
		Since:     found.SearchedSince,
		Whole:     found.Complete,
		ByClient:  true,
		ByMailbox: query.isHashed,
		ByServer:  true,
	}
	if len(found.Unsearchable) > 0 || len(found.ReadErrors) > 0 {
		response.Error = "peer reads a log that cannot be searched"
	} else if found.HasUnknownServer {
		response.Error = "the log of the peer's mail server cannot be searched"
	}
	for _, m := range found.peerEvents() {
		m.redact()
		kind, reason := r.Recognize(&m)
		response.Events = append(response.Events, peerEvent{
			Source:       m.Source,
			Time:         m.Time,
			Accepted:     m.IsAccepted(),
			Kind:         kind.String(),
			Temporary:    m.IsTemporary,
			AtConnect:    m.IsAtConnect,
			OmitsSender:  m.OmitsSender,
			Queued:       m.IsQueued,
			MayHaveLeft:  m.MayHaveLeftQueue,
			Failure:      m.Failure,
			Partial:      m.IsPartial,
			RestQueued:   m.IsRestQueued,
			Reason:       reason,
			DNSBLFailed:  m.DNSBLFailed,
			Submission:   m.isSubmission,
			OtherMailbox: m.isOtherMailbox,
		})
	}
	return response
}

// Peers sends requests to the other nodes of the cluster.
type Peers interface {
	PeerNames() []string
	Query(ctx context.Context, peer string, request []byte) ([]byte, error)
}

// PeerResult is the result of the log search on one peer. Result may hold matches even if Err is set.
type PeerResult struct {
	Node string
	Result
	Err error

	// IsByDomain is set if the peer could not tell Query.Mailbox from other addresses. Result.Latest then has the mail of
	// the whole domain.
	IsByDomain bool
}

// SearchPeers runs the queries on all peers, and returns the results of the peers for each query.
func SearchPeers(ctx context.Context, peers Peers, queries ...Query) (results [][]PeerResult) {
	for _, q := range queries {
		results = append(results, searchPeers(ctx, peers, q))
	}
	return results
}

// searchPeers runs a query on all peers. It sends them the domain, the clients, the servers and a keyed hash of the
// mailbox.
func searchPeers(ctx context.Context, peers Peers, q Query) []PeerResult {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()

	fields := peerRequest{Domain: q.Domain, Clients: q.Clients, Servers: q.Servers}
	if q.Mailbox != "" && q.Hash != nil {
		fields.Mailbox = q.Hash(q.Mailbox)
		fields.KeyCheck = q.Hash("")
	}
	request, _ := json.Marshal(fields) // these types always encode

	return task.Map(peers.PeerNames(), func(name string) PeerResult {
		response, err := peers.Query(ctx, name, request)
		if errors.Is(err, context.DeadlineExceeded) {
			err = errors.New("request timed out")
		}
		if err != nil {
			return PeerResult{Node: name, Err: err}
		}
		return parseResponse(response, name, &q)
	})
}

// parseResponse decodes the response of the named node. The peer has not checked which clients are authorized to use the
// domain, so parseResponse applies q.IsAuthorized.
func parseResponse(data []byte, node string, q *Query) PeerResult {
	var response peerResponse
	if json.Unmarshal(data, &response) != nil || len(response.Events) > maxPeerEvents {
		return PeerResult{Node: node, Err: errors.New("malformed response from peer")}
	}

	// Sort the newest event first, so that the most recent sources are the ones that fit into Result.Sources.
	slices.SortFunc(response.Events, func(a, b peerEvent) int {
		return cmp.Or(b.Time.Compare(a.Time), a.Source.Compare(b.Source))
	})

	// Collect the events as a local search would.
	s := search{query: *q}
	for _, e := range response.Events {
		if !e.Source.IsValid() || e.Source.Zone() != "" || e.Source.Is4In6() {
			continue
		}

		kind, _ := maillog.ParseKind(e.Kind)
		if e.Accepted {
			kind = maillog.Delivered
		}
		s.addMatch(Match{
			Time:             e.Time,
			Source:           e.Source,
			Kind:             kind,
			DNSBLFailed:      e.DNSBLFailed,
			Node:             node,
			IsTemporary:      e.Temporary,
			IsAtConnect:      e.AtConnect,
			OmitsSender:      e.OmitsSender,
			IsQueued:         e.Queued,
			MayHaveLeftQueue: e.MayHaveLeft,
			Failure:          e.Failure,
			IsPartial:        e.Partial,
			IsRestQueued:     e.RestQueued,
			Reason:           e.Reason,
			isSubmission:     e.Submission,
			isOtherMailbox:   e.OtherMailbox,
		})
	}

	found := PeerResult{Node: node, Result: s.result, IsByDomain: q.Mailbox != "" && !response.ByMailbox}
	found.SearchedSince = response.Since
	found.Complete = response.Whole
	if response.Error != "" {
		found.Err = errors.New(response.Error)
	}
	return found
}
