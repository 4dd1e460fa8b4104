package engine

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// observeLogin records a successful or failed login, and blocks the clients that take part in a distributed brute-force
// attack on its account. Each of them makes few attempts, so its own score stays low.
func (e *Engine) observeLogin(event *maillog.Event) {
	result := e.opts.Logins.Observe(event, e.at.Trusted())
	if e.at.IsStale(event.Time) {
		return
	}

	e.out.Cases = result.Cases
	for _, client := range result.SourcesToBlock {
		source := e.sourceOf(client)
		if source.Contains(event.Source) {
			client = event.Source
		}

		if e.opts.Table.Blocks(source, block.AuthBrute.Scope(), e.at.Now) {
			continue
		}
		if _, isExempt := e.loginExemptions[source]; isExempt {
			// The client stays exempt until the allowlist is refreshed, so it is blocked at its next failed login.
			delete(e.loginExemptions, source)
			e.out.ExemptionsChanged = true
			continue
		}

		standing := e.standing(client)
		v := e.newVerdict(source, block.AuthBrute, accounts.BlockDuration)
		v.Until = v.Until.Truncate(time.Second)
		v.PriorBlocks = standing.PriorBlocks
		v.Evidence = standing.Evidence
		v.Evidence.BruteForceSources = max(result.AttackSources, 1)
		e.decide(&v, client, mayWaitForPTR)
	}
}

// expireLogins deletes old login records and the failure counts of suspended peers, once a minute.
func (e *Engine) expireLogins() {
	now := e.at.Trusted()
	if now.Sub(e.lastLoginsTick).Abs() < time.Minute {
		return
	}
	e.lastLoginsTick = now

	for _, name := range e.opts.Table.Suspended() {
		e.opts.Logins.MergeLoginFailures(name, nil, now)
	}
	e.opts.Logins.Tick(now)
}

const maxLoginExemptions = 10_000

// exemptFromPeerBlock exempts a client that a peer has blocked for a single failed login on an account under attack, if
// local users log in from its network. They may share its NAT, so this node counts the client's failed logins itself.
// It reports whether the client is exempt.
func (e *Engine) exemptFromPeerBlock(entry *block.Entry) bool {
	isDistributed := entry.Cause == block.AuthBrute && entry.Until.Sub(entry.Since) <= accounts.BlockDuration
	if !isDistributed || !e.opts.Logins.HasLoginsFrom(entry.Prefix.Addr()) {
		return false
	}
	_, isExempt := e.loginExemptions[entry.Prefix]
	if !isExempt && len(e.loginExemptions) >= maxLoginExemptions {
		return false
	}

	e.loginExemptions[entry.Prefix] = entry.Until
	e.out.ExemptionsChanged = true
	return true
}
