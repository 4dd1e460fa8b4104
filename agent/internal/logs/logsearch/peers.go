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

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file extends the search for a sender to the other nodes of a cluster, because the sender's mail may have gone to
// any of them. The requesting node calls SearchPeers. Each peer runs AnswerPeerSearch on its own logs, and responds
// with the last acceptance and the last rejection of each client address that has used the domain.

// These timeouts apply to a log search across the cluster. A peer searches its logs for at most peerSearchTimeout, and
// the requesting node waits for at most peerTimeout.
const (
	peerSearchTimeout = 4 * time.Second
	peerTimeout       = 6 * time.Second
)

// peerRequest is the log search request that is sent to a peer. It carries only the domain of the Query.
type peerRequest struct {
	Domain string `json:"domain"`
}

// peerResponse is a peer's search result. It contains no log lines or email addresses. It lists the events of each
// client address separately, because only the requesting node knows which addresses the domain's SPF record authorizes.
type peerResponse struct {
	Error  string      `json:"error,omitempty"`
	Events []peerEvent `json:"events,omitempty"`
	Since  time.Time   `json:"since,omitzero"`
	Whole  bool        `json:"whole,omitempty"`
}

// A peerEvent is the last acceptance or the last rejection of mail from one source.
type peerEvent struct {
	Source   netip.Addr `json:"source"`
	Time     time.Time  `json:"time"`
	Accepted bool       `json:"accepted,omitempty"`
	Kind     string     `json:"kind"`
}

type eventKey struct {
	source   netip.Addr
	accepted bool
}

// recordPeerEvent keeps e for the response to a peer, unless a later one with the same source and outcome is known.
func (r *Result) recordPeerEvent(e *maillog.Event, accepted bool) {
	if r.events == nil {
		r.events = map[eventKey]peerEvent{}
	}
	key := eventKey{e.Source, accepted}
	if !e.Time.Before(r.events[key].Time) {
		r.events[key] = peerEvent{e.Source, e.Time, accepted, e.Kind.String()}
	}
}

// AnswerPeerSearch searches the inputs for the domain in a peer's request and returns the encoded response.
func AnswerPeerSearch(ctx context.Context, inputs []stream.Input, request []byte) []byte {
	b, _ := json.Marshal(respond(ctx, inputs, request)) // cannot fail: log timestamps are within the range of RFC 3339
	return b
}

// respond runs the search that a peer has requested. The response can hold both events and an error.
func respond(ctx context.Context, inputs []stream.Input, request []byte) (response peerResponse) {
	var q peerRequest
	err := json.Unmarshal(request, &q)
	domain, ok := resolve.NormalizeHostName(q.Domain)
	if err != nil || !ok {
		return peerResponse{Error: "peer cannot parse the request"}
	}

	ctx, cancel := context.WithTimeout(ctx, peerSearchTimeout)
	defer cancel()
	found := Search(ctx, inputs, Query{Domain: domain})

	if len(found.Unsearchable) > 0 || len(found.ReadErrors) > 0 {
		response.Error = "peer reads a log that cannot be searched"
	}
	response.Events = slices.Collect(maps.Values(found.events))
	response.Since = found.SearchedSince
	response.Whole = found.Complete // the search reached the start of the logs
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
}

// SearchPeers queries all peers for the IP addresses that have sent mail for q.Domain. Only the domain is sent to the
// peers.
func SearchPeers(ctx context.Context, peers Peers, q Query) []PeerResult {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()

	request, _ := json.Marshal(peerRequest{q.Domain}) // marshaling a string cannot fail
	return task.Map(peers.PeerNames(), func(name string) PeerResult {
		response, err := peers.Query(ctx, name, request)
		if errors.Is(err, context.DeadlineExceeded) {
			err = errors.New("request timed out")
		}
		if err != nil {
			return PeerResult{Node: name, Err: err}
		}

		found, err := parseResponse(response, name, &q)
		return PeerResult{Node: name, Result: found, Err: err}
	})
}

// parseResponse turns the response of the named node into a Result. The peer has not checked which clients are
// authorized to use the domain, so parseResponse applies q.IsAuthorized. found may hold matches even if err is set.
func parseResponse(data []byte, node string, q *Query) (found Result, err error) {
	var response peerResponse
	if json.Unmarshal(data, &response) != nil || len(response.Events) > 2*maxSources { // two events for each source
		return found, errors.New("malformed response from peer")
	}

	// Sort the newest event first, so that the most recent sources are the ones that fit into Result.Sources.
	slices.SortFunc(response.Events, func(a, b peerEvent) int {
		return cmp.Or(b.Time.Compare(a.Time), a.Source.Compare(b.Source))
	})

	// Collect the events as a local search would.
	s := search{query: Query{IsAuthorized: q.IsAuthorized}}
	for _, e := range response.Events {
		if !e.Source.IsValid() || e.Source.Zone() != "" || e.Source.Is4In6() {
			continue
		}

		unauthorized := !s.isAuthorized(e.Source)
		s.recordSource(Source{e.Source, e.Time, e.Accepted, unauthorized})
		if field := s.result.fieldToUpdate(e.Time, e.Accepted, unauthorized); field != nil {
			kind, _ := maillog.ParseKind(e.Kind)
			*field = &Match{Time: e.Time, Source: e.Source, Kind: kind, Node: node}
		}
	}

	found = s.result
	found.SearchedSince = response.Since
	found.Complete = response.Whole
	if response.Error != "" {
		err = errors.New(response.Error)
	}
	return found, err
}
