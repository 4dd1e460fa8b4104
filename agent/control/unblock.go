package control

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// maxPrefixes is the maximum number of prefixes in an UnblockRequest.
const maxPrefixes = 1000

// A BulkAgent is an [Agent] that can lift many blocks in one request.
type BulkAgent interface {
	// UnblockAll lifts the blocks that q selects and returns their number. If count is true, it only counts them.
	UnblockAll(actor string, q block.Query, hold time.Duration, reason string, count bool) (int, error)
}

// UnblockRequest lifts the blocks of the given prefixes, or all blocks that the Cause, Since or All field selects. The
// Hold field is the grace period, during which no automatic block is created: one hour if empty, and none if "0s".
type UnblockRequest struct {
	// Prefixes lists the IP addresses or CIDR ranges to unblock; empty with Cause, Since or All.
	Prefixes []string `json:"prefixes"`
	// Hold is the grace period without automatic blocks: 1h by default, at most 30d, or "0s".
	Hold   string `json:"hold,omitempty"`
	Reason string `json:"reason,omitempty"` // operator's comment, which is not replicated
	Allow  string `json:"allow,omitempty"`  // duration for which to also allowlist the prefixes, or "forever"
	Ticket string `json:"ticket,omitempty"` // ticket number for the audit trail; required on the helpdesk socket
	Person string `json:"person,omitempty"` // name of the staff member, for the audit trail

	Cause string    `json:"cause,omitempty"` // select the blocks that have this cause
	Since time.Time `json:"since,omitzero"`  // select blocks that started at or after this time
	All   bool      `json:"all,omitempty"`   // select all blocks, including manual ones
	Count bool      `json:"count,omitempty"` // count the selected blocks without lifting them
}

// maxAuditFieldLen is the maximum length in bytes of a ticket number or an operator's name.
const maxAuditFieldLen = 100

// applyAuditFields prepends the ticket number to r.Reason. It returns the user description for the audit trail: actor,
// which the kernel has verified, followed by the staff member's name from r.Person.
func (r *UnblockRequest) applyAuditFields(actor string) (string, error) {
	for _, field := range []string{r.Ticket, r.Person} {
		if len(field) > maxAuditFieldLen || Printable(field) != field {
			return "", badRequest(fmt.Sprintf("%.40q is too long or contains control characters", field),
				fmt.Sprintf("use at most %d bytes of printable text for a ticket number or name", maxAuditFieldLen))
		}
	}

	if ticket := strings.TrimSpace(r.Ticket); ticket != "" {
		r.Reason = strings.TrimSuffix("ticket "+ticket+": "+r.Reason, ": ")
	}
	if person := strings.TrimSpace(r.Person); person != "" {
		actor += fmt.Sprintf(" for %q", person)
	}
	return actor, nil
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
		return 0, badRequest(fmt.Sprintf("grace period %s is too long", r.Hold),
			"use at most 30d, or run `mxshieldctl allow add` to allowlist the client permanently")
	}
	return hold, nil
}

func handleUnblock(_ Agent, r *request, body UnblockRequest) (any, error) {
	if body.Count {
		return r.server.unblock(r.actor(), &body)
	}

	var done Done
	confirmation, err := r.applyAndConfirm(func() (err error) {
		done, err = r.server.unblock(r.actor(), &body)
		return err
	})
	done.Cluster = confirmation
	return done, err
}

func (s *Server) unblock(actor string, r *UnblockRequest) (Done, error) {
	if s.rights.has(helpdesk) {
		if err := checkHelpdeskUnblock(r); err != nil {
			return Done{}, err
		}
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
		return s.unblockAll(actor, r, hold)
	}
	return s.unblockPrefixes(actor, r, hold)
}

// unblockPrefixes unblocks the prefixes that r lists, and then allows them if r says so.
func (s *Server) unblockPrefixes(actor string, r *UnblockRequest, hold time.Duration) (Done, error) {
	if r.Count {
		return Done{}, badRequest("count requires cause, since or all", "")
	}
	prefixes, err := r.parsePrefixes()
	if err != nil {
		return Done{}, err
	}
	allow := BlockRequest{For: r.Allow}
	d, forever, err := allow.parseDuration()
	if err != nil {
		return Done{}, err
	}

	// An error that comes with all results means that they could not be saved. The allows must still take effect.
	results, err := s.agent.Unblock(actor, prefixes, hold, r.Reason)
	failed := err != nil && len(results) < len(prefixes)
	if failed || r.Allow == "" {
		return Done{Results: results}, err
	}

	longer := s.longerAllows(d, forever)
	for _, prefix := range prefixes {
		if existing, ok := longer[prefix]; ok {
			results = append(results, existing)
			continue
		}

		result, allowErr := s.agent.Allow(actor, prefix, d, forever, r.Reason)
		if allowErr != nil && !result.Entry.Prefix.IsValid() {
			return Done{Results: results}, allowErr
		}
		results = append(results, result)
		err = cmp.Or(err, allowErr)
	}
	return Done{Results: results}, err
}

// longerAllows returns the existing allows that would outlast a new allow of duration d. An unblock request that also
// allows a prefix must not shorten them.
func (s *Server) longerAllows(d time.Duration, forever bool) map[netip.Prefix]block.Result {
	end := time.Now().Add(d)
	allows := s.agent.List(block.Query{Kinds: []block.Kind{block.Allow}})

	longer := map[netip.Prefix]block.Result{}
	for _, allow := range allows.Entries {
		endsLater := !forever && allow.Until.After(end)
		if allow.Until.IsZero() || endsLater {
			longer[allow.Prefix] = block.Result{Entry: allow.Entry, Already: true}
		}
	}
	return longer
}

// parsePrefixes validates all prefixes up front, so that an invalid one rejects the whole request.
func (r *UnblockRequest) parsePrefixes() ([]netip.Prefix, error) {
	if len(r.Prefixes) == 0 || len(r.Prefixes) > maxPrefixes {
		text := fmt.Sprintf("between 1 and %d IP addresses or CIDR ranges are required", maxPrefixes)
		return nil, badRequest(text, "")
	}

	list := make([]netip.Prefix, len(r.Prefixes))
	for i, text := range r.Prefixes {
		p, err := parsePrefix(text)
		if err != nil {
			return nil, err
		}

		minBits := block.MinBits6
		if p.Addr().Is4() {
			minBits = block.MinBits4
		}
		if p.Bits() < minBits {
			return nil, badRequest(fmt.Sprintf("%s is wider than /%d", p, minBits),
				"give a narrower range; wider ranges cannot be blocked either")
		}
		list[i] = p
	}
	return list, nil
}

// unblockAll lifts or counts the blocks that the filter of r selects.
func (s *Server) unblockAll(actor string, r *UnblockRequest, hold time.Duration) (Done, error) {
	agent, ok := s.agent.(BulkAgent)
	hasFilter := r.Cause != "" || !r.Since.IsZero()
	switch {
	case !ok:
		return Done{}, notImplemented("this agent does not support bulk unblocking",
			"list the IP addresses or CIDR ranges to unblock")
	case len(r.Prefixes) > 0 || r.Allow != "":
		return Done{}, badRequest("cause, since and all cannot be combined with prefixes or allow",
			"either select blocks with a filter or list their IP addresses")
	case r.All && hasFilter:
		return Done{}, badRequest("all cannot be combined with cause or since", "use either all, or cause and since")
	}

	query := block.Query{Since: r.Since}
	if r.Cause != "" {
		if err := query.Cause.UnmarshalText([]byte(r.Cause)); err != nil || query.Cause == block.NoCause {
			return Done{}, badRequest(fmt.Sprintf("unknown cause %.40q", r.Cause),
				"run `mxshieldctl list` to see the causes of current blocks")
		}
	}

	n, err := agent.UnblockAll(actor, query, hold, r.Reason, r.Count)
	return Done{Total: n}, err
}
