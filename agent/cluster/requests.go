package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/gossip"
)

// This file asks the peers about their blocks. Requests and responses are JSON, and package api writes the responses.

const (
	// requestTimeout is the deadline for the responses of all peers together.
	requestTimeout = 1500 * time.Millisecond
	busyRetryDelay = 50 * time.Millisecond
)

// MaxRequestPrefixes is the number of prefixes in a BlockRequest that a peer answers. It ignores the rest.
const MaxRequestPrefixes = 100

// MaxRequestLogins limits the names in a BlockRequest.
const MaxRequestLogins = 100

// A BlockRequest asks a peer one question, or to forget a node. The field that is set tells which.
type BlockRequest struct {
	Prefixes []netip.Prefix `json:"blocks_of,omitempty"`  // which of these it blocks
	Change   *LogRange      `json:"effects_of,omitempty"` // what these entries of the asking node have done there
	Matching *BlockFilter   `json:"count_of,omitempty"`   // how many such blocks it enforces
	Rechecks bool           `json:"rechecks,omitempty"`   // which blocks it can recheck
	Forget   *ForgetRequest `json:"forget,omitempty"`
	Logins   *EarlierLogins `json:"earlier_logins,omitempty"` // replaces the question of Prefixes

	// Account asks whether the peer has an account with one of these keys; see accounts.LoginKeys.
	Account []accounts.LoginHash `json:"has_account,omitempty"`
}

// EarlierLogins asks which of the accounts had logged in from the network of a client before a given time.
type EarlierLogins struct {
	Client netip.Addr           `json:"client"`
	Names  []accounts.LoginHash `json:"names"`
	Before time.Time            `json:"before"`
}

// IsZero reports whether no question is set, as in a request of another kind.
func (r *BlockRequest) IsZero() bool {
	asksAboutBlocks := r.Prefixes != nil || r.Change != nil || r.Matching != nil || r.Rechecks
	return !asksAboutBlocks && r.Forget == nil && r.Account == nil
}

// A LogRange is a range of sequence numbers in a node's replication log.
type LogRange struct {
	Epoch uint64 `json:"epoch"`
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// A BlockFilter selects blocks, as the same fields of a block.Query do.
type BlockFilter struct {
	Cause block.Cause `json:"cause,omitzero"`
	Since time.Time   `json:"since,omitzero"`
}

// A BlockResponse answers a BlockRequest.
type BlockResponse struct {
	Passes string `json:"passes,omitempty"` // why the peer drops no packets

	// These fields answer BlockRequest.Prefixes.
	Blocks       []control.NodeBlock      `json:"blocks,omitempty"`
	FailedLogins []accounts.HashedFailure `json:"failed_logins,omitempty"` // from the clients in Blocks
	MTA          MTAResults               `json:"mta,omitzero"`
	Known        []netip.Prefix           `json:"known,omitempty"` // its known clients

	// These fields answer BlockRequest.Change. Remaining also answers BlockRequest.Matching.
	Ignores      string        `json:"ignores,omitempty"` // why the peer has not applied the entries, as a clause
	Removed      []block.Entry `json:"removed,omitempty"`
	RemovedTotal int           `json:"removed_total,omitempty"`
	Remaining    int           `json:"remaining,omitempty"`

	EarlierLogins []accounts.LoginHash `json:"earlier_logins,omitempty"` // answers BlockRequest.Logins
	HasAccount    bool                 `json:"has_account,omitempty"`    // answers BlockRequest.Account

	RecheckProfile uint32 `json:"recheck_profile,omitempty"` // answers BlockRequest.Rechecks

	// These fields and Ignores answer BlockRequest.Forget.
	KnewNode bool   `json:"knew_node,omitempty"`
	ListedAs string `json:"listed_as,omitempty"` // the entry of cluster.peers that still lists the node
}

// MTAResults holds what the mail server of a node last did with each client.
type MTAResults map[netip.Prefix]MTAResult

// An MTAResult is a rejection because of a DNSBL, an acceptance, or zero if neither is known.
type MTAResult struct {
	Rejected      time.Time `json:"rejected,omitzero"`
	List          string    `json:"list,omitempty"`          // name of the DNSBL without its access key, if known
	AcceptedAfter time.Time `json:"accepted_after,omitzero"` // a lower bound for the time of the acceptance
	HasLogins     bool      `json:"has_logins,omitempty"`    // users have recently logged in from the client
}

// A Reply is the response of one peer, or the reason why there is none.
type Reply struct {
	BlockResponse
	Node string
	Err  error
}

// Ask sends a request to all peers at once, and returns an element for each of them. It does not wait for a peer that
// is down.
func (c *Cluster) Ask(ctx context.Context, request BlockRequest) []Reply {
	return c.askOnly(ctx, c.PeerNames(), request)
}

// IsKnownToPeer reports whether any peer that answers has signs that a client is legitimate.
func (c *Cluster) IsKnownToPeer(ctx context.Context, addr netip.Addr) bool {
	client := netip.PrefixFrom(addr, addr.BitLen())
	replies := c.Ask(ctx, BlockRequest{Prefixes: []netip.Prefix{client}})
	return slices.ContainsFunc(replies, func(reply Reply) bool {
		return slices.Contains(reply.Known, client) || !reply.MTA[client].AcceptedAfter.IsZero()
	})
}

func (c *Cluster) askOnly(ctx context.Context, peers []string, request BlockRequest) []Reply {
	encoded, _ := json.Marshal(request) // prefixes, numbers and times always encode
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	return task.Map(peers, func(peer string) Reply {
		reply := Reply{Node: peer}
		if err := askPeer(ctx, c, peer, encoded, &reply.BlockResponse); err != nil {
			return Reply{Node: peer, Err: err}
		}
		return reply
	})
}

var errMalformedResponse = errors.New("malformed response from peer")

// askPeer sends a request to one peer, and decodes its answer into response.
func askPeer(ctx context.Context, network Network, peer string, request []byte, response any) error {
	encoded, err := network.Query(ctx, peer, request)
	for errors.Is(err, gossip.ErrBusy) && task.Sleep(ctx, busyRetryDelay) {
		encoded, err = network.Query(ctx, peer, request)
	}

	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return errors.New("request timed out")
	case err != nil:
		return err
	case json.Unmarshal(encoded, response) != nil:
		return errMalformedResponse
	}
	return nil
}
