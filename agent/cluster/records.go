package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/gossip"
)

// This file replicates small sets of records that have no prefix, and are therefore not in the block table or its
// replication logs. The records travel in queries instead:
//
//   - A change is sent to all peers at once, and a command reports which of them have applied it.
//   - A node compares its records with those of each peer that becomes alive, and of a random one each minute. That
//     repairs whatever was missed, so a failed query is not retried.

const (
	comparisonInterval   = time.Minute
	comparisonTimeout    = 30 * time.Second // limit for all requests of one comparison
	recordRequestTimeout = 3 * time.Second

	// maxPageSize limits the encoded list in a message. It leaves room for the other fields.
	maxPageSize = gossip.MaxQuery - 4096
)

// A Network sends queries to the peers. Cluster implements it.
type Network interface {
	PeerNames() []string
	AlivePeers() []string
	Query(ctx context.Context, peer string, request []byte) ([]byte, error)
}

// A Record is replicated by an Exchange.
type Record[R any] interface {
	Key() string
	// AddsTo reports whether the record has anything that is missing from another version of it, which may be zero.
	AddsTo(other R) bool
}

// A RecordStore holds the records of this node.
type RecordStore[R any] interface {
	// After returns the records whose keys follow the given one, sorted by key.
	After(key string) []R
	// Merge stores the records that a peer has sent.
	Merge(peer string, records []R)
	// Confirm describes the outcome of a record that has been passed to Merge.
	Confirm(ctx context.Context, record R) Page[R]
}

// A Page is a request or a response of an Exchange.
type Page[R any] struct {
	Records []R `json:"records,omitempty"`

	// In a request, After asks for the records whose keys follow it. In a response, it is set if more records follow.
	After *string `json:"after,omitempty"`
	// Confirm asks the peer for the outcome of the only record of the request.
	Confirm bool `json:"confirm,omitempty"`

	// These fields answer Confirm for a DNS-based allowlist entry.
	Ignores     string `json:"ignores,omitempty"`   // why the peer has not applied the record, as a clause
	IsResolving bool   `json:"resolving,omitempty"` // whether its DNS lookups have not finished

	State string `json:"state,omitempty"` // answers Confirm for an account; see control.AccountNode
}

// An Exchange keeps one kind of records equal on this node and its peers.
type Exchange[R Record[R]] struct {
	Field      string // name of the JSON field that distinguishes its messages from other queries
	MaxRecords int
	Store      RecordStore[R]
	Network    Network
	Log        *slog.Logger
}

// ErrUnknownQuery means that a peer has responded without the expected field, as an earlier release does.
var ErrUnknownQuery = errors.New("the peer does not support the request")

// AskInField sends a request to a peer as the only field of a JSON object, and returns that field of the response.
func AskInField[T any](ctx context.Context, network Network, peer, field string, request any) (*T, error) {
	ctx, cancel := context.WithTimeout(ctx, recordRequestTimeout)
	defer cancel()

	var encoded json.RawMessage
	if err := askPeer(ctx, network, peer, EncodeInField(field, request), &encoded); err != nil {
		return nil, err
	}
	response := DecodeField[T](encoded, field)
	if response == nil {
		return nil, ErrUnknownQuery
	}
	return response, nil
}

// EncodeInField returns a JSON object with one field.
func EncodeInField(field string, value any) []byte {
	encoded, _ := json.Marshal(map[string]any{field: value}) // the types of the queries always encode
	return encoded
}

// DecodeField returns one field of a JSON object, or nil if it is missing or invalid.
func DecodeField[T any](encoded []byte, field string) (value *T) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(encoded, &fields) != nil || json.Unmarshal(fields[field], &value) != nil {
		return nil
	}
	return value
}

// FirstPage returns as many elements of a list as fit into a message.
func FirstPage[T any](list []T) []T {
	size := 0
	for i := range list {
		encoded, _ := json.Marshal(&list[i]) // the types of the queries always encode
		size += len(encoded) + len(",")
		if size > maxPageSize {
			return list[:i]
		}
	}
	return list
}

// ask sends one request to a peer.
func (x *Exchange[R]) ask(ctx context.Context, peer string, request Page[R]) (*Page[R], error) {
	return AskInField[Page[R]](ctx, x.Network, peer, x.Field, request)
}

// Confirm sends a record to a peer, and returns the outcome there. It merges the records of the response.
func (x *Exchange[R]) Confirm(ctx context.Context, peer string, record R) (*Page[R], error) {
	response, err := x.ask(ctx, peer, Page[R]{Records: []R{record}, Confirm: true})
	if err != nil {
		return nil, err
	}
	x.Store.Merge(peer, response.Records)
	return response, nil
}

// Send sends records to a peer.
func (x *Exchange[R]) Send(ctx context.Context, peer string, records []R) error {
	for len(records) > 0 {
		page := FirstPage(records)
		if _, err := x.ask(ctx, peer, Page[R]{Records: page}); err != nil {
			return err
		}
		records = records[max(1, len(page)):]
	}
	return nil
}

// Run compares the records with those of the peers until ctx is canceled.
func (x *Exchange[R]) Run(ctx context.Context) {
	peerCheck := task.NextTick(time.Second)
	comparisons := time.Tick(comparisonInterval)

	var alive []string
	for {
		select {
		case <-ctx.Done():
			return
		case <-peerCheck:
			peerCheck = task.NextTick(time.Second)
			wasAlive := alive
			alive = x.Network.AlivePeers()
			x.Compare(ctx, slices.DeleteFunc(slices.Clone(alive), func(peer string) bool {
				return slices.Contains(wasAlive, peer)
			})...)
		case <-comparisons:
			if len(alive) > 0 {
				x.Compare(ctx, alive[rand.IntN(len(alive))])
			}
		}
	}
}

// Compare compares the records with those of the given peers at once. It reports whether all of them have responded.
func (x *Exchange[R]) Compare(ctx context.Context, peers ...string) (allResponded bool) {
	responded := task.Map(peers, func(peer string) bool {
		err := x.compareWith(ctx, peer)
		if err != nil {
			x.Log.Debug("cannot exchange records", "kind", x.Field, "node", peer, "error", err)
		}
		return err == nil || errors.Is(err, ErrUnknownQuery)
	})
	return !slices.Contains(responded, false)
}

// compareWith fetches all records of a peer, and sends it those that it lacks. The peer may not have noticed that this
// node was away, so it would not fetch them soon.
func (x *Exchange[R]) compareWith(ctx context.Context, peer string) error {
	ctx, cancel := context.WithTimeout(ctx, comparisonTimeout)
	defer cancel()

	var fetched []R
	for after := new(""); after != nil; {
		response, err := x.ask(ctx, peer, Page[R]{After: after})
		if err != nil {
			return err
		}

		fetched = append(fetched, response.Records...)
		after = response.After
		isEndless := len(response.Records) == 0 || len(fetched) > 2*x.MaxRecords
		if after != nil && isEndless {
			return errMalformedResponse
		}
	}
	x.Store.Merge(peer, fetched)

	ofPeer := map[string]R{}
	for _, record := range fetched {
		ofPeer[record.Key()] = record
	}
	lacking := slices.DeleteFunc(x.Store.After(""), func(record R) bool { return !record.AddsTo(ofPeer[record.Key()]) })
	return x.Send(ctx, peer, lacking)
}

// AnswerPeer serves a peer that sends or fetches records. It returns false for any other request.
func (x *Exchange[R]) AnswerPeer(ctx context.Context, peer string, encoded []byte) ([]byte, bool) {
	request := DecodeField[Page[R]](encoded, x.Field)
	if request == nil {
		return nil, false
	}
	x.Store.Merge(peer, request.Records)

	var response Page[R]
	switch {
	case request.Confirm && len(request.Records) == 1:
		response = x.Store.Confirm(ctx, request.Records[0])
	case request.After != nil:
		records := x.Store.After(*request.After)
		response.Records = FirstPage(records)
		if n := len(response.Records); n > 0 && n < len(records) {
			response.After = new(records[n-1].Key())
		}
	}
	return EncodeInField(x.Field, response), true
}
