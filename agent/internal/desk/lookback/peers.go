package lookback

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/desk/question"
	"github.com/mxshield/mxshield/agent/internal/shield/maillog"
	"github.com/mxshield/mxshield/agent/internal/shield/tail"
)

// A peer searches for peerSearchTime at most, and the node that asks waits for peerTimeout.
const (
	peerSearchTime = 4 * time.Second
	peerTimeout    = 6 * time.Second
)

// peerRequest is all that a peer learns of a query.
type peerRequest struct {
	Domain string `json:"domain"`
}

// peerResponse has no log lines and no mail addresses.
type peerResponse struct {
	Error    string       `json:"error,omitempty"`
	Sources  []peerSource `json:"sources,omitempty"`
	Accepted *peerEvent   `json:"accepted,omitempty"`
	Rejected *peerEvent   `json:"rejected,omitempty"`
	Since    time.Time    `json:"since,omitzero"`
	Whole    bool         `json:"whole,omitempty"`
}

type peerSource struct {
	Addr     netip.Addr `json:"addr"`
	Last     time.Time  `json:"last"`
	Accepted bool       `json:"accepted,omitempty"`
}

type peerEvent struct {
	Time   time.Time  `json:"time"`
	Source netip.Addr `json:"source"`
	Kind   string     `json:"kind"`
}

// Respond searches the inputs for the domain in the request of a peer, and returns the response.
func Respond(ctx context.Context, inputs []tail.Input, request []byte) []byte {
	b, _ := json.Marshal(respond(ctx, inputs, request)) // cannot fail: log timestamps are within the range of RFC 3339
	return b
}

func respond(ctx context.Context, inputs []tail.Input, request []byte) (r peerResponse) {
	var q peerRequest
	err := json.Unmarshal(request, &q)
	domain, ok := question.HostName(q.Domain)
	if err != nil || !ok {
		return peerResponse{Error: "it does not understand the request"}
	}
	ctx, cancel := context.WithTimeout(ctx, peerSearchTime)
	defer cancel()
	found := Search(ctx, inputs, Query{Domain: domain})
	if len(found.Unread) > 0 {
		r.Error = "it reads a log that cannot be searched"
	}
	for _, s := range found.Sources {
		r.Sources = append(r.Sources, peerSource{s.Addr, s.Last, s.Accepted})
	}
	r.Accepted, r.Rejected, r.Since, r.Whole = eventOf(found.Accepted), eventOf(found.Refused), found.Since, found.Whole
	return r
}

func eventOf(f *Find) *peerEvent {
	if f == nil {
		return nil
	}
	return &peerEvent{f.Time, f.Source, f.Kind.String()}
}

// Peers sends requests to the other nodes of the cluster.
type Peers interface {
	PeerNames() []string
	Query(ctx context.Context, peer string, request []byte) ([]byte, error)
}

// PeerResult is the result of the search on one peer. Found may have content even if Err is set.
type PeerResult struct {
	Node string
	Found
	Err error
}

// SearchPeers asks all peers which addresses have sent mail for q.Domain. Only the domain is sent to them.
func SearchPeers(ctx context.Context, peers Peers, q Query) []PeerResult {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	request, _ := json.Marshal(peerRequest{q.Domain}) // cannot fail
	names := peers.PeerNames()
	results := make([]PeerResult, len(names))
	var all sync.WaitGroup
	for i, name := range names {
		all.Go(func() {
			r := &results[i]
			b, err := peers.Query(ctx, name, request)
			if r.Node, r.Err = name, err; err == nil {
				r.Found, r.Err = parseResponse(b, name, &q)
			} else if errors.Is(err, context.DeadlineExceeded) {
				r.Err = errors.New("it did not respond in time")
			}
		})
	}
	all.Wait()
	return results
}

func parseResponse(b []byte, node string, q *Query) (found Found, err error) {
	var r peerResponse
	if json.Unmarshal(b, &r) != nil || len(r.Sources) > maxSources {
		return found, errors.New("its response is malformed")
	}
	allowed := func(a netip.Addr) bool { return q.Allowed == nil || q.Allowed(a) }
	valid := func(a netip.Addr) bool { return a.IsValid() && a.Zone() == "" && !a.Is4In6() }
	forgers := 0
	for _, s := range r.Sources {
		if !valid(s.Addr) {
			continue
		}
		if !allowed(s.Addr) {
			if forgers++; forgers > maxForgers {
				continue
			}
		}
		found.Sources = append(found.Sources, Source{s.Addr, s.Last, s.Accepted, !allowed(s.Addr)})
	}
	find := func(e *peerEvent) *Find {
		if e == nil || !valid(e.Source) || !allowed(e.Source) {
			return nil
		}
		kind, _ := maillog.ParseKind(e.Kind)
		return &Find{Time: e.Time, Source: e.Source, Kind: kind, Node: node}
	}
	found.Accepted, found.Refused, found.Since, found.Whole = find(r.Accepted), find(r.Rejected), r.Since, r.Whole
	if r.Error != "" {
		err = errors.New(r.Error)
	}
	return found, err
}
