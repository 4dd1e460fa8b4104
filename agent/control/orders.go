package control

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// An OrderAgent is an Agent that carries out many orders at once.
type OrderAgent interface {
	Orders(who string, list []Order) (Ordered, error)
}

// Order is one of many things to do. They come as JSON, one behind the other:
//
//	{"kind":"block","prefix":"192.0.2.7/32","until":"2026-12-30T12:00:00Z","reason":"spam run"}
type Order struct {
	Kind   block.Kind   `json:"kind"` // block, allow, clear or disallow
	Prefix netip.Prefix `json:"prefix"`
	// For is how long a block, an allow or the hold of a clear lasts; "forever" has no end. Until is when it ends. Without both,
	// a block lasts as long as the config says, an allow has no end, and a hold lasts an hour.
	For    string    `json:"for,omitempty"`
	Until  time.Time `json:"until,omitzero"`
	Reason string    `json:"reason,omitempty"`
	// Scope of a block: mx leaves the submission ports open. By default all are closed, as by any block by hand.
	Scope block.Scope `json:"scope,omitzero"`
	// SkipKnown skips a block that would affect a sender whose mail this host has accepted.
	SkipKnown bool `json:"skip_known,omitempty"`

	lasts time.Duration // For
}

// End returns when it ends, zero for no end. usual is how long blocks last.
func (o *Order) End(now time.Time, usual time.Duration) time.Time {
	switch {
	case !o.Until.IsZero():
		return o.Until
	case o.For == "forever":
		return time.Time{}
	case o.For != "":
		return now.Add(o.lasts)
	case o.Kind == block.Block:
		return now.Add(usual)
	case o.Kind == block.Clear:
		return now.Add(time.Hour)
	}
	return time.Time{}
}

// check refuses what cannot be done.
func (o *Order) check() error {
	if !o.Prefix.IsValid() || o.Kind == 0 || o.Kind > block.Disallow {
		return errors.New("it needs a kind and a prefix")
	}
	if o.Scope != 0 && (o.Kind != block.Block || o.Scope == block.ScopeSubmission) {
		return errors.New("only a block has a scope, mx or all")
	}
	if len(o.Reason) > maxReason {
		return errors.New(reasonTooLong)
	}
	if o.For == "" || o.For == "forever" {
		return nil
	}
	d, err := block.ParseDuration(o.For)
	if o.lasts = d; err == nil && d == 0 && o.Kind != block.Clear {
		err = errors.New("0 is no time")
	}
	return err
}

// Ordered says what came of many orders.
type Ordered struct {
	Done      int       `json:"done"`
	Cancelled int       `json:"cancelled,omitempty"` // blocks that clears ended
	Ended     int       `json:"ended,omitempty"`     // orders whose time was over
	Refused   int       `json:"refused,omitempty"`
	Why       []Refusal `json:"why,omitempty"` // of the first 100 that were refused

	// KnownSenders counts the senders that are blocked now and whose mail was accepted before. Known has at most 100 of them.
	KnownSenders int            `json:"known_senders,omitempty"`
	Known        []netip.Prefix `json:"known,omitempty"`

	// Skipped counts the blocks that were skipped because of SkipKnown. SkippedKnown has at most 100 of them.
	Skipped      int            `json:"skipped,omitempty"`
	SkippedKnown []netip.Prefix `json:"skipped_known,omitempty"`
	// Unchecked is set if blocks were made without a running agent, which alone knows the senders.
	Unchecked bool `json:"unchecked,omitempty"`

	Cluster *Confirmation `json:"cluster,omitempty"` // if there was an unblock, in a cluster
}

// Add adds the result of a later request.
func (o *Ordered) Add(more *Ordered) {
	o.Done, o.Cancelled, o.Ended, o.Refused = o.Done+more.Done, o.Cancelled+more.Cancelled, o.Ended+more.Ended, o.Refused+more.Refused
	o.KnownSenders, o.Skipped, o.Unchecked = o.KnownSenders+more.KnownSenders, o.Skipped+more.Skipped, o.Unchecked || more.Unchecked
	o.Why, o.Known, o.SkippedKnown = append(o.Why, more.Why...), append(o.Known, more.Known...), append(o.SkippedKnown, more.SkippedKnown...)
	if o.Cluster == nil || more.Cluster != nil && more.Cluster.Confirmed < o.Cluster.Confirmed {
		o.Cluster = more.Cluster
	}
}

// Refusal is an order that was not carried out.
type Refusal struct {
	Prefix netip.Prefix `json:"prefix"`
	Error  string       `json:"error"`
	Hint   string       `json:"hint,omitempty"`
}

const (
	maxOrders     = 200_000 // twice as many as a cluster takes
	maxOrdersSize = 128 << 20
)

// orders adds the route.
func (s *Server) orders(mux *http.ServeMux) {
	agent, ok := s.agent.(OrderAgent)
	if !ok {
		return
	}
	mux.HandleFunc("POST /v1/orders", func(w http.ResponseWriter, r *http.Request) {
		s.long(w, r, func() (any, error) {
			list, err := readOrders(http.MaxBytesReader(w, r.Body, maxOrdersSize))
			if err != nil {
				return nil, err
			}
			if gone(r.Context()) {
				return nil, errGone
			}
			who := peerIn(r.Context()).String()
			if !slices.ContainsFunc(list, func(o Order) bool { return o.Kind == block.Clear }) {
				return agent.Orders(who, list)
			}
			var sum Ordered
			confirmation, err := s.confirm(r.Context(), func() (err error) {
				sum, err = agent.Orders(who, list)
				return err
			})
			sum.Cluster = confirmation
			return sum, err
		})
	})
}

// How long a request may take that brings a list. A body that never ends keeps others from their turn, and its sender must still get the
// answer.
const (
	longest     = 2 * time.Minute
	longestBody = 30 * time.Second
)

// long answers a request that brings a list, which takes longer than others.
func (s *Server) long(w http.ResponseWriter, r *http.Request, answer func() (any, error)) {
	give, err := s.turns.take(r.Context())
	if err != nil {
		s.reply(w, nil, err)
		return
	}
	defer give()
	c, now := http.NewResponseController(w), time.Now()
	_, _ = c.SetReadDeadline(now.Add(longestBody)), c.SetWriteDeadline(now.Add(longest))
	v, err := answer()
	s.reply(w, v, err)
}

func readOrders(body io.Reader) (list []Order, err error) {
	d := json.NewDecoder(bufio.NewReaderSize(body, 64<<10))
	d.DisallowUnknownFields()
	for {
		var o Order
		err := d.Decode(&o)
		switch {
		case errors.Is(err, io.EOF):
			if len(list) == 0 {
				return nil, bad("there is no order", "")
			}
			return list, nil
		case err != nil:
			return nil, bad(fmt.Sprintf("order %d: %s", len(list)+1, quoteErr(err)), "nothing was done")
		case len(list) == maxOrders:
			return nil, bad(fmt.Sprintf("there are more than %d orders", maxOrders), "give long lists of addresses as a feed")
		}
		if err := o.check(); err != nil {
			return nil, bad(fmt.Sprintf("order %d: %v", len(list)+1, err), "nothing was done")
		}
		list = append(list, o)
	}
}
