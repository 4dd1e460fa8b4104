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
	"github.com/mxshield/mxshield/gossip"
)

// This file extends the search for a sender to the other nodes of a cluster, because the sender's mail may have gone to
// any of them. The requesting node calls SearchPeers. Each peer runs a Responder on its own logs, and responds
// with the last acceptance and the last rejection of each client address that matches the query.

// These timeouts apply to a log search across the cluster.
const (
	peerSearchTimeout   = 4 * time.Second  // for a peer's pass over its logs
	peerResponseTimeout = 5 * time.Second  // for that pass and for following the open messages
	peerRequestTimeout  = 6 * time.Second  // for the requesting node's wait for one response
	peerTotalTimeout    = 10 * time.Second // for all of its requests to one peer
)

// peerRequest is the log search request that is sent to a peer. The peer answers the first query, and as many of the
// following ones as it can. The requesting node sends the rest in another request.
type peerRequest struct {
	peerQuery
	More []peerQuery `json:"more_queries,omitempty"`
}

// maxPeerQueries limits the queries that a peer answers in one response.
const maxPeerQueries = 10

// peerQuery is a Query in a request to a peer. It carries no email address.
type peerQuery struct {
	Domain   string         `json:"domain"`
	Clients  []netip.Prefix `json:"mail_of,omitempty"`
	Servers  []netip.Prefix `json:"mail_servers,omitempty"`
	Mailbox  string         `json:"mailbox_hash,omitempty"`
	KeyCheck string         `json:"mailbox_key_check,omitempty"` // the hash of "", which shows whether the keys are equal

	OmitsOthers bool `json:"omits_others,omitempty"`
}

// These constants limit Query.Clients and Query.Servers, because the search for each takes time.
const (
	MaxClients = 4
	MaxServers = 256
)

// peerResponse has the answers to the leading queries of a peerRequest, in their order.
type peerResponse struct {
	peerAnswer
	More []peerAnswer `json:"more_answers,omitempty"`
}

// peerAnswer is a peer's result for one query. It contains no log lines or email addresses. It lists the events of each
// client address separately, because only the requesting node knows which addresses the domain's SPF record authorizes.
type peerAnswer struct {
	Error  string      `json:"error,omitempty"`
	Events []peerEvent `json:"events,omitempty"`
	Since  time.Time   `json:"since,omitzero"`
	Whole  bool        `json:"whole,omitempty"`

	ByMailbox bool `json:"by_mailbox,omitempty"` // the events tell the requested mailbox from others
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

// sortedEvents returns r.events, newest first. Events with equal times are in a fixed order, because the limits of a
// search keep only the first ones.
func (r *Result) sortedEvents() []Match {
	return slices.SortedFunc(maps.Values(r.events), func(a, b Match) int {
		return cmp.Or(newestFirst(a, b), a.Source.Compare(b.Source), cmp.Compare(a.Line, b.Line))
	})
}

// maxPeerEvents limits the events in an answer. The requesting node rejects one with more.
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

	events = append(events, r.sortedEvents()...)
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

// Respond runs the queries in a peer's request in one pass over the logs, and returns the encoded response. Each answer
// in it can hold both events and an error.
func (r *Responder) Respond(ctx context.Context, encoded []byte) []byte {
	answers := []peerAnswer{invalidQueryAnswer}
	var request peerRequest
	if json.Unmarshal(encoded, &request) == nil {
		queries := append([]peerQuery{request.peerQuery}, request.More...)
		answers = r.search(ctx, queries[:min(len(queries), maxPeerQueries)])
	}

	return encodeLeading(len(answers), func(n int) any { return peerResponse{answers[0], answers[1:n]} })
}

// encodeLeading returns the encoding of message(n) for the largest n from 1 to count that fits into gossip.MaxQuery.
func encodeLeading(count int, message func(n int) any) []byte {
	for n := count; ; n-- {
		encoded, _ := json.Marshal(message(n)) // cannot fail: log timestamps are within the range of RFC 3339
		if len(encoded) <= gossip.MaxQuery || n == 1 {
			return encoded
		}
	}
}

var invalidQueryAnswer = peerAnswer{Error: "peer cannot parse the request"}

// search returns one answer for each query.
func (r *Responder) search(ctx context.Context, requested []peerQuery) []peerAnswer {
	answers := make([]peerAnswer, len(requested))
	var queries []Query
	var indexes []int // of the queries in requested
	for i := range requested {
		if q, isValid := r.parseQuery(&requested[i]); isValid {
			queries = append(queries, q)
			indexes = append(indexes, i)
		} else {
			answers[i] = invalidQueryAnswer
		}
	}

	// The pass has its own timeout, so that a query that finds nothing leaves time for the open messages of the others.
	ctx, cancel := context.WithTimeout(ctx, peerResponseTimeout)
	defer cancel()
	p := newPass(queries...)
	p.timeout = peerSearchTimeout

	for i, found := range p.run(ctx, r.Inputs) {
		answers[indexes[i]] = r.answer(&queries[i], &found)
	}
	return answers
}

// parseQuery converts a peer's query into one for the logs of this node.
func (r *Responder) parseQuery(requested *peerQuery) (q Query, isValid bool) {
	domain, hasDomain := resolve.NormalizeHostName(requested.Domain)
	isInvalid := func(p netip.Prefix) bool { return !p.IsValid() }
	clients := slices.DeleteFunc(requested.Clients, isInvalid)
	servers := slices.DeleteFunc(requested.Servers, isInvalid)
	if !hasDomain && len(clients) == 0 || len(clients) > MaxClients || len(servers) > MaxServers {
		return q, false
	}

	q = Query{
		Clients:     clients,
		Servers:     servers,
		OmitsOthers: requested.OmitsOthers,
		IsOwnDomain: r.IsOwnDomain,
		Hash:        r.Hash,
		Formats:     r.Formats,
		isFromPeer:  true,
	}
	if hasDomain {
		q.Domain = domain
	}
	if requested.Mailbox != "" && r.Hash != nil && requested.KeyCheck == r.Hash("") {
		q.Mailbox = requested.Mailbox
		q.isHashed = true
	}
	return q, true
}

// answer converts the result of a query into the answer for the peer.
func (r *Responder) answer(q *Query, found *Result) peerAnswer {
	answer := peerAnswer{Since: found.SearchedSince, Whole: found.Complete, ByMailbox: q.isHashed}
	if len(found.Unsearchable) > 0 || len(found.ReadErrors) > 0 {
		answer.Error = "peer reads a log that cannot be searched"
	} else if found.HasUnknownServer {
		answer.Error = "the log of the peer's mail server cannot be searched"
	}
	for _, m := range found.peerEvents() {
		m.redact()
		kind, reason := r.Recognize(&m)
		answer.Events = append(answer.Events, peerEvent{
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
	return answer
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

// SearchPeers runs the queries on all peers, and returns the results of the peers for each query. It sends them the
// domain, the clients, the servers and a keyed hash of the mailbox. A peer reads its logs once for all queries whose
// answers fit into one response. PeerResult.Err is set for each query that a peer has not answered.
func SearchPeers(ctx context.Context, peers Peers, queries ...Query) [][]PeerResult {
	ctx, cancel := context.WithTimeout(ctx, peerTotalTimeout)
	defer cancel()

	var requested []peerQuery
	for i := range queries {
		requested = append(requested, newPeerQuery(&queries[i]))
	}

	byPeer := task.Map(peers.PeerNames(), func(node string) (results []PeerResult) {
		answers, err := collectAnswers(ctx, peers, node, requested)
		for i := range queries {
			if i < len(answers) {
				results = append(results, parseAnswer(&answers[i], node, &queries[i]))
			} else {
				results = append(results, PeerResult{Node: node, Err: err})
			}
		}
		return results
	})

	byQuery := make([][]PeerResult, len(queries))
	for _, results := range byPeer {
		for i, result := range results {
			byQuery[i] = append(byQuery[i], result)
		}
	}
	return byQuery
}

func newPeerQuery(q *Query) peerQuery {
	requested := peerQuery{Domain: q.Domain, Clients: q.Clients, Servers: q.Servers, OmitsOthers: q.OmitsOthers}
	if q.Mailbox != "" && q.Hash != nil {
		requested.Mailbox = q.Hash(q.untaggedMailbox())
		requested.KeyCheck = q.Hash("")
	}
	return requested
}

// collectAnswers sends requests to a peer until it has answered all queries. If a request fails, it returns the answers
// up to then, and the error.
func collectAnswers(ctx context.Context, peers Peers, node string, queries []peerQuery) ([]peerAnswer, error) {
	var answers []peerAnswer
	for len(answers) < len(queries) {
		more, err := sendRequest(ctx, peers, node, queries[len(answers):])
		if err != nil {
			return answers, err
		}
		answers = append(answers, more...)
	}
	return answers, nil
}

var errMalformedResponse = errors.New("malformed response from peer")

// sendRequest sends a peer as many of the queries as fit into one request. Unless it fails, it returns the answers to
// one or more of the leading queries.
func sendRequest(ctx context.Context, peers Peers, node string, queries []peerQuery) ([]peerAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, peerRequestTimeout)
	defer cancel()

	request := encodeLeading(len(queries), func(n int) any { return peerRequest{queries[0], queries[1:n]} })
	encoded, err := peers.Query(ctx, node, request)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, errors.New("request timed out")
	}
	if err != nil {
		return nil, err
	}

	var response peerResponse
	if json.Unmarshal(encoded, &response) != nil || len(response.More) >= len(queries) {
		return nil, errMalformedResponse
	}
	return append([]peerAnswer{response.peerAnswer}, response.More...), nil
}

// parseAnswer converts an answer of the named node into a result. The peer has not checked which clients are authorized
// to use the domain, so parseAnswer applies q.IsAuthorized.
func parseAnswer(answer *peerAnswer, node string, q *Query) PeerResult {
	if len(answer.Events) > maxPeerEvents {
		return PeerResult{Node: node, Err: errMalformedResponse}
	}

	// Sort the newest event first, so that the most recent sources are the ones that fit into Result.Sources.
	slices.SortFunc(answer.Events, func(a, b peerEvent) int {
		return cmp.Or(b.Time.Compare(a.Time), a.Source.Compare(b.Source))
	})

	// Collect the events as a local search would.
	s := search{query: *q}
	for _, e := range answer.Events {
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

	found := PeerResult{Node: node, Result: s.result, IsByDomain: q.Mailbox != "" && !answer.ByMailbox}
	found.SearchedSince = answer.Since
	found.Complete = answer.Whole
	if answer.Error != "" {
		found.Err = errors.New(answer.Error)
	}
	return found
}
