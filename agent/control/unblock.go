package control

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A BulkAgent is an [Agent] that can lift many blocks in one request.
type BulkAgent interface {
	// UnblockAll lifts the blocks that q selects and returns their number. If count is true, it only counts them.
	UnblockAll(actor string, q block.Query, hold time.Duration, reason string, count bool) (int, error)
}

// isBulk reports whether the request selects blocks by cause or start time, or selects all blocks, rather than naming
// prefixes.
func (r *UnblockRequest) isBulk() bool { return r.Cause != "" || !r.Since.IsZero() || r.All }

// gracePeriod returns the requested time after the unblock during which no automatic block is created.
func (r *UnblockRequest) gracePeriod() (time.Duration, error) {
	if r.Hold == "" {
		return time.Hour, nil
	}
	hold, err := block.ParseDuration(r.Hold)
	if err != nil {
		return 0, badRequest(err.Error(), "use a value such as 1h, 3d or 0s")
	}
	if hold > block.MaxHold {
		return 0, badRequest(fmt.Sprintf("grace period %s is too long", r.Hold), "use at most 30d, or run `mxshieldctl allow add` to allowlist the client permanently")
	}
	return hold, nil
}

func (s *Server) handleUnblock(actor string, r UnblockRequest) (Done, error) {
	if err := s.rights.authorizeUnblock(&r); err != nil {
		return Done{}, err
	}
	actor, err := r.applyAuditFields(actor)
	if err != nil {
		return Done{}, err
	}
	hold, err := r.gracePeriod()
	if err != nil {
		return Done{}, err
	}
	if len(r.Reason) > maxReasonLen {
		return Done{}, badRequest(reasonTooLong, "")
	}
	if r.isBulk() {
		return s.unblockAll(actor, &r, hold)
	}
	if r.Count {
		return Done{}, badRequest("count requires cause, since or all", "")
	}
	list, err := r.parsePrefixes()
	if err != nil {
		return Done{}, err
	}
	allow := BlockRequest{For: r.Allow}
	d, forever, err := allow.parseDuration()
	if err != nil {
		return Done{}, err
	}
	res, err := s.agent.Unblock(actor, list, hold, r.Reason)
	// An error that comes with results means that they could not be saved. The allows must still take effect.
	if len(res) < len(list) && err != nil || r.Allow == "" {
		return Done{Results: res}, err
	}
	longer := s.longerAllows(d, forever)
	for _, p := range list {
		a, ok := longer[p]
		if !ok {
			var allowErr error
			if a, allowErr = s.agent.Allow(actor, p, d, forever, r.Reason); allowErr != nil && !a.Entry.Prefix.IsValid() {
				return Done{Results: res}, allowErr
			}
			err = cmp.Or(err, allowErr)
		}
		res = append(res, a)
	}
	return Done{Results: res}, err
}

// longerAllows returns the existing allows that would outlast a new allow of duration d. An unblock request that also
// allows a prefix must not shorten them.
func (s *Server) longerAllows(d time.Duration, forever bool) map[netip.Prefix]block.Result {
	longer := map[netip.Prefix]block.Result{}
	end := time.Now().Add(d)
	for _, a := range s.agent.List(block.Query{Kinds: []block.Kind{block.Allow}}).Entries {
		if a.Until.IsZero() || !forever && a.Until.After(end) {
			longer[a.Prefix] = block.Result{Entry: a.Entry, Already: true}
		}
	}
	return longer
}

// parsePrefixes validates all prefixes up front, so that an invalid one rejects the whole request.
func (r *UnblockRequest) parsePrefixes() ([]netip.Prefix, error) {
	if len(r.Prefixes) == 0 || len(r.Prefixes) > maxPrefixes {
		return nil, badRequest(fmt.Sprintf("between 1 and %d IP addresses or CIDR ranges are required", maxPrefixes), "")
	}
	list := make([]netip.Prefix, len(r.Prefixes))
	for i, t := range r.Prefixes {
		p, err := parsePrefix(t)
		if err != nil {
			return nil, err
		}
		if min := minBits(p); p.Bits() < min {
			return nil, badRequest(fmt.Sprintf("%s is wider than /%d", p, min), "give a narrower range; wider ranges cannot be blocked either")
		}
		list[i] = p
	}
	return list, nil
}

func (s *Server) unblockAll(actor string, r *UnblockRequest, hold time.Duration) (Done, error) {
	a, ok := s.agent.(BulkAgent)
	switch {
	case !ok:
		return Done{}, &Error{
			Status: http.StatusNotImplemented,
			Text:   "this agent does not support bulk unblocking",
			Hint:   "list the IP addresses or CIDR ranges to unblock",
		}
	case len(r.Prefixes) > 0 || r.Allow != "":
		return Done{}, badRequest("cause, since and all cannot be combined with prefixes or allow", "either select blocks with a filter or list their IP addresses")
	case r.All && (r.Cause != "" || !r.Since.IsZero()):
		return Done{}, badRequest("all cannot be combined with cause or since", "use either all, or cause and since")
	}
	q := block.Query{Since: r.Since}
	if r.Cause != "" {
		if err := q.Cause.UnmarshalText([]byte(r.Cause)); err != nil || q.Cause == block.NoCause {
			return Done{}, badRequest(fmt.Sprintf("unknown cause %.40q", r.Cause), "run `mxshieldctl list` to see the causes of current blocks")
		}
	}
	n, err := a.UnblockAll(actor, q, hold, r.Reason, r.Count)
	return Done{Total: n}, err
}
