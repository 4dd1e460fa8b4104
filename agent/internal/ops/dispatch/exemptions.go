package dispatch

import (
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
)

// loginExemptions holds sources that a peer has blocked for a single failed login on an account under attack. That is
// too little evidence to lock out this host's users, who may share the source's NAT. If local users log in from the
// source's network, the block therefore does not apply here, and this host counts the source's failed logins itself.
type loginExemptions struct {
	mu        sync.Mutex
	expiresAt map[netip.Prefix]time.Time
}

const maxExemptions = 10_000

// LoginExemptionRule is the [block.Never] rule of a client that is exempt because local users log in from its network.
// It appears in JSON, so it must not change.
const LoginExemptionRule = "user logins from its network"

// add exempts a source from a peer's short brute-force block if local users log in from its network, and reports
// whether it did.
func (x *loginExemptions) add(e *block.Entry, tracker *accounts.Tracker) bool {
	if e.Cause != block.AuthBrute || e.Until.Sub(e.Since) > accounts.BlockDuration || !tracker.HasLoginsFrom(e.Prefix.Addr()) {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.expiresAt == nil {
		x.expiresAt = map[netip.Prefix]time.Time{}
	}
	if _, ok := x.expiresAt[e.Prefix]; !ok && len(x.expiresAt) >= maxExemptions {
		return false
	}
	x.expiresAt[e.Prefix] = e.Until
	return true
}

// revoke ends the exemption of a source that has used up its login attempts on this host. It reports whether the source
// was exempt.
func (x *loginExemptions) revoke(p netip.Prefix) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	_, was := x.expiresAt[p]
	delete(x.expiresAt, p)
	return was
}

// rules returns the allowlist rules for the exempt sources and removes expired exemptions.
func (x *loginExemptions) rules() (list []block.Never) {
	x.mu.Lock()
	defer x.mu.Unlock()
	now := time.Now()
	for p, until := range x.expiresAt {
		if until.Before(now) {
			delete(x.expiresAt, p)
			continue
		}
		list = append(list, block.Never{Prefix: p, Rule: LoginExemptionRule, Sender: true})
	}
	return list
}
