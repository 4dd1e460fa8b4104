package control

import (
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A BulkAgent is an [Agent] that ends many blocks as one order.
type BulkAgent interface {
	// UnblockAll ends the blocks that q selects, and returns how many there were. With count it only counts them.
	UnblockAll(who string, q block.Query, hold time.Duration, reason string, count bool) (int, error)
}

// selects says whether the request is about all blocks of a kind, and not about prefixes that it names.
func (r *UnblockRequest) selects() bool { return r.Cause != "" || !r.Since.IsZero() || r.All }

// hold is how long no automatic block is made.
func (r *UnblockRequest) hold() (time.Duration, error) {
	if r.Hold == "" {
		return time.Hour, nil
	}
	hold, err := block.ParseDuration(r.Hold)
	if err != nil {
		return 0, bad(err.Error(), "for example 1h, 3d or 0s")
	}
	if hold > block.MaxHold {
		return 0, bad(fmt.Sprintf("a hold of %s is too long", r.Hold), "at most 30d; `allow add` has no end")
	}
	return hold, nil
}

func (s *Server) unblock(who string, r UnblockRequest) (Done, error) {
	if err := s.rights.mayUnblock(&r); err != nil {
		return Done{}, err
	}
	who, err := r.sign(who)
	if err != nil {
		return Done{}, err
	}
	hold, err := r.hold()
	if err != nil {
		return Done{}, err
	}
	if len(r.Reason) > maxReason {
		return Done{}, bad(reasonTooLong, "")
	}
	if r.selects() {
		return s.unblockAll(who, &r, hold)
	}
	if r.Count {
		return Done{}, bad("only blocks that cause, since or all select are counted", "")
	}
	list, err := r.list()
	if err != nil {
		return Done{}, err
	}
	allow := BlockRequest{For: r.Allow}
	d, forever, err := allow.terms()
	if err != nil {
		return Done{}, err
	}
	res, err := s.agent.Unblock(who, list, hold, r.Reason)
	if err != nil || r.Allow == "" {
		return Done{Results: res}, err
	}
	longer := s.allowsBeyond(d, forever)
	for _, p := range list {
		a, ok := longer[p]
		if !ok {
			a, err = s.agent.Allow(who, p, d, forever, r.Reason)
		}
		if res = append(res, a); err != nil {
			break
		}
	}
	return Done{Results: res}, err
}

// allowsBeyond returns the allows that last longer than one that is made now. Who lets a sender in must not shorten them.
func (s *Server) allowsBeyond(d time.Duration, forever bool) map[netip.Prefix]block.Result {
	longer, end := map[netip.Prefix]block.Result{}, time.Now().Add(d)
	for _, a := range s.agent.List(block.Query{Kinds: []block.Kind{block.Allow}}).Entries {
		if a.Until.IsZero() || !forever && a.Until.After(end) {
			longer[a.Prefix] = block.Result{Entry: a.Entry, Already: true}
		}
	}
	return longer
}

// list reads the prefixes, before anything is done: all or nothing.
func (r *UnblockRequest) list() ([]netip.Prefix, error) {
	if len(r.Prefixes) == 0 || len(r.Prefixes) > maxPrefixes {
		return nil, bad(fmt.Sprintf("give 1 to %d prefixes", maxPrefixes), "")
	}
	list := make([]netip.Prefix, len(r.Prefixes))
	for i, t := range r.Prefixes {
		p, err := parsePrefix(t)
		if err != nil {
			return nil, err
		}
		if min := minBits(p); p.Bits() < min {
			return nil, bad(fmt.Sprintf("%s is wider than /%d", p, min), "nothing wider is blocked, so nothing wider need be unblocked")
		}
		list[i] = p
	}
	return list, nil
}

func (s *Server) unblockAll(who string, r *UnblockRequest, hold time.Duration) (Done, error) {
	a, ok := s.agent.(BulkAgent)
	switch {
	case !ok:
		return Done{}, &Error{Status: http.StatusNotImplemented, Text: "this agent unblocks only what is named", Hint: "give the prefixes"}
	case len(r.Prefixes) > 0 || r.Allow != "":
		return Done{}, bad("cause, since and all go with neither prefixes nor allow", "give one or the other")
	case r.All && (r.Cause != "" || !r.Since.IsZero()):
		return Done{}, bad("all goes with neither cause nor since", "leave out what you do not mean")
	}
	q := block.Query{Since: r.Since}
	if r.Cause != "" {
		if err := q.Cause.UnmarshalText([]byte(r.Cause)); err != nil || q.Cause == block.NoCause {
			return Done{}, bad(fmt.Sprintf("%.40q is no cause of a block", r.Cause), "`mxshieldctl list` shows the causes")
		}
	}
	n, err := a.UnblockAll(who, q, hold, r.Reason, r.Count)
	return Done{Total: n}, err
}
