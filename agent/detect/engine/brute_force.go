package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// In a distributed brute-force attack, many clients guess the password of one account. Each makes few attempts, so its
// own score stays low. Package accounts therefore counts the failed logins by account, and names the clients to block.
// Such a block may be based on a single failed login, so it is short.

// observeLogin records a successful or failed login, and blocks the clients that take part in an attack on its account.
func (e *Engine) observeLogin(event *maillog.Event, class score.LoginClass) {
	result := e.opts.Logins.Observe(event, e.at.Trusted())
	if e.at.IsStale(event.Time) {
		return // the line is from before the agent's first start
	}

	e.out.Cases = result.Cases
	switch {
	case class == score.RapidDormantLogin && e.opts.Clustered:
		e.queueAccountQuery(event)
	case class == score.RapidDormantLogin, class == score.RapidOwnLogin:
		e.reportRapidFailures(event)
	}

	for _, client := range result.SourcesToBlock {
		source := e.sourceOf(client)
		if source.Contains(event.Source) {
			client = event.Source // prefer the exact address within an IPv6 source
		}

		if e.opts.Table.Blocks(source, block.AuthBrute.Scope(), e.at.Now) {
			continue
		}

		standing := e.standing(client) // its score and earlier blocks
		v := e.newVerdict(source, block.AuthBrute, accounts.BlockDuration)
		v.Until = v.Until.Truncate(time.Second)
		v.PriorBlocks = standing.PriorBlocks
		v.Evidence = standing.Evidence
		v.Evidence.BruteForceSources = max(result.AttackSources, 1)
		e.decide(&v, client, mayWaitForPTR)
	}
}

// reportRapidFailures tells the operator about rapid failed logins that cause no block.
func (e *Engine) reportRapidFailures(event *maillog.Event) {
	e.out.Cases = append(e.out.Cases, e.opts.Logins.ReportRapidFailures(event, e.at.Trusted())...)
}

// expireLogins deletes old login records and what suspended peers have reported, once a minute.
func (e *Engine) expireLogins() {
	now := e.at.Trusted()
	if now.Sub(e.lastLoginsTick).Abs() < time.Minute {
		return
	}
	e.lastLoginsTick = now

	for _, name := range e.opts.Table.Suspended() {
		e.opts.Logins.MergeLoginFailures(name, nil, now) // replaces the peer's counts with none
		e.opts.Trials.Allowances.ForgetFirewalledBy(name)
	}
	e.opts.Logins.Tick(now)
}

const maxLoginExemptions = 10_000

// exemptFromPeerBlock exempts a client that a peer has blocked for a single failed login on an account under attack, if
// local users log in from its network. They may share its NAT, so this node counts the client's failed logins itself.
// It reports whether the client is exempt.
func (e *Engine) exemptFromPeerBlock(entry *block.Entry, now time.Time) bool {
	if !score.IsForGuessedAccount(entry) || !e.opts.Logins.HasLoginsFrom(entry.Prefix.Addr()) {
		return false
	}

	isOwn := func(b block.Entry) bool { return b.Origin == e.opts.Node && b.IsScored() }
	const noLimit = 0
	inside, _ := e.opts.Table.Inside(entry.Prefix, noLimit, now)
	if slices.ContainsFunc(append(inside, e.opts.Table.CoveringBlocks(entry.Prefix, now)...), isOwn) {
		return false // the exemption would override this node's own block
	}

	if len(e.loginExemptions) >= maxLoginExemptions {
		return false
	}

	e.loginExemptions[entry.Prefix] = true
	return true
}

// endLoginExemptions ends the exemptions of exemptFromPeerBlock for a client that has now offended here too, and
// reports whether it had any. They leave the block table at once, because they would override this node's block.
func (e *Engine) endLoginExemptions(client netip.Addr) bool {
	before := len(e.loginExemptions)
	delete(e.loginExemptions, singleAddress(client))
	delete(e.loginExemptions, block.SourceOf(client, block.SourceBits6))
	if len(e.loginExemptions) == before {
		return false
	}

	rules := slices.DeleteFunc(e.opts.Table.Never(), func(rule block.Never) bool {
		return rule.Rule == loginExemptionRule && rule.Prefix.Contains(client)
	})
	rules = append(rules, e.trafficExemptions(e.at.Now)...) // a deleted rule may have replaced one of these

	_ = e.opts.Table.SetNever(rules, e.at.Now) // the table retries a failed update of the kernel
	e.out.ExemptionsChanged = true             // the refresh restores any rule that was added in between
	return true
}
