package score

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// An AllowanceResult tells what the allowance of nonexistent recipients has to do with a block.
type AllowanceResult struct {
	ExceedsAllowance bool `json:"exceeds_allowance,omitempty"` // the block does not depend on the score
	IsFirewalled     bool `json:"firewalled,omitempty"`        // it gets no trials on the MX ports
	IsMailServer     bool `json:"-"`                           // it ends the firewalls in all blocks of its client

	// Both of these are zero if the summary lacks them. A block can outlast its firewall.
	AllowanceSize   int       `json:"-"`
	FirewalledUntil time.Time `json:"-"`
}

// AllowanceResultOf returns the result in the summary of a block, without a firewall that has ended.
func AllowanceResultOf(b *block.Entry, now time.Time) AllowanceResult {
	summary, _ := DecodeSummary(b.Grounds)
	r := summary.AllowanceResult
	if r.FirewalledUntil.IsZero() || r.FirewalledUntil.After(b.Until) {
		r.FirewalledUntil = b.Until
	}

	r.IsFirewalled = r.IsFirewalled && now.Before(r.FirewalledUntil)
	if !r.IsFirewalled {
		r.FirewalledUntil = time.Time{}
	}
	return r
}

// Merge returns the result of two blocks of one client together. Their order does not matter.
func (r AllowanceResult) Merge(other AllowanceResult) AllowanceResult {
	if r.IsMailServer || other.IsMailServer {
		return AllowanceResult{ExceedsAllowance: true, IsMailServer: true}
	}

	r.ExceedsAllowance = r.ExceedsAllowance || other.ExceedsAllowance
	r.IsFirewalled = r.IsFirewalled || other.IsFirewalled
	r.AllowanceSize = max(r.AllowanceSize, other.AllowanceSize)
	if other.FirewalledUntil.After(r.FirewalledUntil) {
		r.FirewalledUntil = other.FirewalledUntil
	}
	return r
}

// ChangesFirewall reports whether the block begins or ends a firewall. It usually continues another block.
func (r AllowanceResult) ChangesFirewall() bool { return r.IsFirewalled || r.IsMailServer }

// describeAllowance returns a clause to follow the other reasons for the block, or "".
func (r AllowanceResult) describeAllowance() string {
	switch {
	case r.IsMailServer:
		return "; it gets trials again, because it has verified reverse DNS or earlier mail"
	case r.IsFirewalled:
		return "; firewalled for exceeding its allowance of unknown recipients"
	case r.ExceedsAllowance:
		return "; it has exceeded its allowance of unknown recipients"
	}
	return ""
}
