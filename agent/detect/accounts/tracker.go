package accounts

import (
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A Tracker records the successful and failed logins of all accounts. It is safe for concurrent use.
//
// When many addresses fail to log in to one account, the Tracker declares an attack on it. Until the attack ends, a
// source that is unrelated to any successful login is blocked at its first failure, while the networks from which the
// user logs in get more attempts. The Tracker also opens a case, an incident for an operator to review.
//
// Times of type uint32 are Unix times in seconds.
type Tracker struct {
	hashLogin func(login string) LoginHash // hashes login names for peers; nil without a cluster
	seed      maphash.Seed
	retention uint32 // retention period in seconds

	mu           sync.Mutex
	firstLogin   uint32 // time of the first login ever recorded
	accounts     accountSet
	failures     failureTable   // failing sources and ongoing attacks, by login name
	attempts     attemptLimiter // login attempts that sources have left during an attack
	aliases      aliasDetector
	unknownNames recent.LRU[source, []unknownName] // see recordUnknownName
	peerFailures map[string]peerReport             // by node name
	cases        []control.AccountCase             // oldest first

	nextShardToSweep int  // index of the next shard to sweep
	nextShardToSave  int  // index of the next shard to save
	metadataDirty    bool // cases or firstLogin changed since the last Save
	forceSave        bool // Save must write every change
}

// New returns a Tracker that deletes personal data after the given retention period.
func New(retention time.Duration) *Tracker {
	tr := &Tracker{
		seed:         maphash.MakeSeed(),
		retention:    uint32(retention / time.Second),
		attempts:     attemptLimiter{},
		peerFailures: map[string]peerReport{},
	}
	tr.accounts.init(tr.retention)
	return tr
}

// NewShared is like New, for a node of a cluster. hashLogin returns the hash by which all nodes refer to a login.
func NewShared(retention time.Duration, hashLogin func(login string) LoginHash) *Tracker {
	tr := New(retention)
	tr.hashLogin = hashLogin
	return tr
}

func (tr *Tracker) seededHash(x uint64) uint64 { return maphash.Comparable(tr.seed, x) }

// Result lists the blocks and notifications that an event requires. It is empty for most events.
type Result struct {
	SourcesToBlock []netip.Addr          // sources to block for BlockDuration
	AttackSources  int                   // estimated number of addresses in the attack
	Cases          []control.AccountCase // newly opened cases for an operator to review
}

// Observe records a successful or failed login. The now parameter is the time at which its log line was read.
func (tr *Tracker) Observe(e *maillog.Event, now time.Time) (result Result) {
	isLogin := e.Kind == maillog.AuthSuccess
	isFailure := e.Kind == maillog.AuthFailure && !e.PasswordUnchecked
	// An event of kind Other that has a login name completes a failure that another program logged without the name.
	completesFailure := e.Kind == maillog.Other
	if !isLogin && !isFailure && !completesFailure {
		return result
	}

	name := normalizeLogin(e.Login)
	if name == "" {
		return result
	}

	// The event counts at the time in its log line, unless that is in the future.
	readAt := unixSeconds(now)
	at := readAt
	if !e.Time.IsZero() {
		at = min(at, unixSeconds(e.Time))
	}
	if !isRecent(at, readAt, tr.retention) {
		return result
	}

	tr.mu.Lock()
	defer tr.mu.Unlock()
	if isLogin {
		tr.recordLogin(name, e.Source, at, &result)
		tr.reviseLocks(name, e.MTA, at)
	} else {
		tr.recordFailures(name, sourceOf(e.Source), max(e.Count, 1), at, &result)
	}

	if readAt-at > uint32(BlockDuration/time.Second) {
		return Result{} // the event is too old to cause a block or notification
	}
	return result
}

// recordLogin records a successful login. If it comes from a new network while the account is under attack, recordLogin
// opens a case for an operator to review.
func (tr *Tracker) recordLogin(name string, from netip.Addr, at uint32, result *Result) {
	if tr.firstLogin == 0 || at < tr.firstLogin {
		tr.firstLogin = at
		tr.metadataDirty = true
	}

	a := tr.accounts.find(name)
	isNewAccount := a == nil
	if isNewAccount {
		a = &account{Name: name}
		tr.accounts.add(a)
		tr.failures.promoteToAccount(name)
	}

	failures := tr.failures.find(a.Name)
	isNewNetwork := tr.accounts.recordLogin(a, from, at)
	s := sourceOf(from)
	delete(tr.attempts, tr.attemptKeyFor(a.Name, s))

	// An attacker who has found the password logs in from a new network. During the learning period, every account's
	// first network is new.
	isUnderAttack := failures != nil && failures.attack.isActive(at)
	isLearning := isNewAccount && at <= tr.firstLogin+learningPeriod
	isSuspicious := isNewNetwork && isUnderAttack && !isLearning
	if isSuspicious && !tr.isSharedNetwork(a, s, failures.attack.StartedAt, at) {
		result.Cases = tr.openCase(control.AccountCase{
			Login: a.Name,
			Kind:  control.CaseNewNetwork,
			Since: timeFromUnix(at),
			Text:  fmt.Sprintf(newNetworkCaseText, s.networkPrefix()),
		})
	}

	tr.aliases.observeLogin(&tr.accounts, a, s, at)
}

// isSharedNetwork reports whether several other accounts have logged in from the network of s since before the attack,
// or for a long time. That indicates a mobile network or an office, from which any user may log in. An attacker who has
// only just started to use stolen passwords from one network does not meet this condition.
func (tr *Tracker) isSharedNetwork(a *account, s source, attackStart, now uint32) bool {
	firstLogin := tr.accounts.usersPerNetwork[s.network()].firstLogin
	isEstablished := firstLogin < attackStart || firstLogin+learningPeriod < now
	return isEstablished && tr.countOtherAccounts(a, s) >= minSharedSourceAccounts
}

func (tr *Tracker) attemptKeyFor(name string, s source) attemptKey {
	return attemptKey{maphash.String(tr.seed, name), s}
}

// recordFailures records n failed logins and adds the resulting blocks and cases to result.
func (tr *Tracker) recordFailures(name string, s source, n int, at uint32, result *Result) {
	a := tr.accounts.find(name)
	if a != nil {
		name = a.Name
	}

	failures := tr.failures.add(name, a != nil, n)
	wasActive := failures.attack.isActive(at)
	attackStart := uint32(noAttack)
	if wasActive {
		attackStart = failures.attack.StartedAt
	}

	trust := tr.trustLevel(a, s, attackStart, at)
	if a != nil {
		a.recordFailures(s, n, at, trust != trustNone)
		tr.accounts.shardFor(name).dirty = true
	} else {
		tr.recordUnknownName(name, s, n, at)
	}

	if trust != trustOwnNetwork {
		tr.countUntrustedFailure(failures, name, s, at)
	}
	if !failures.attack.isActive(at) {
		return
	}

	failures.attack.Failures += uint32(n)
	result.AttackSources = failures.sourceCount(at)
	isExhausted := tr.attempts.consumeAttempts(tr.attemptKeyFor(name, s), trust, n, at)
	if isExhausted {
		tr.addSourceToBlock(s, result)
	}

	if !wasActive {
		tr.respondToNewAttack(a, failures, s, at, result)
	}
}

// respondToNewAttack handles an attack that a failure from the source s has just revealed. It blocks the sources that
// failed earlier, and opens a case. a is nil if the attacked name never had a successful login.
func (tr *Tracker) respondToNewAttack(a *account, failures *failureCount, s source, at uint32, result *Result) {
	for _, e := range failures.earlyFailures {
		if isRecent(e.unixTime, at, hour) && e.source != s && tr.trustLevel(a, e.source, noAttack, at) == trustNone {
			tr.addSourceToBlock(e.source, result)
		}
	}
	failures.earlyFailures = nil
	failures.oldestEarlyIndex = 0

	if a != nil {
		tr.accounts.shardFor(a.Name).mustSaveNow = true
		if earlier := tr.findOpenCase(a.Name, control.CaseGuessed); earlier != nil && earlier.Text != attackCaseText {
			earlier.Done = true // it is about rapid failures from one address
		}
		result.Cases = tr.openCase(control.AccountCase{
			Login: a.Name,
			Kind:  control.CaseGuessed,
			Since: timeFromUnix(at),
			Text:  attackCaseText,
		})
	}
}

// ReportRapidFailures opens a case for a failed login that Observe has recorded, and that is one of a rapid series from
// an address of the site's users. It returns the case if it is new. The case ends after a day without such failures, or
// at a restart.
func (tr *Tracker) ReportRapidFailures(e *maillog.Event, now time.Time) []control.AccountCase {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	name := tr.canonicalName(string(e.Login))
	failures := tr.failures.find(name)
	if failures == nil {
		return nil
	}

	at := unixSeconds(now)
	failures.lastRapidFailure = at
	if tr.findOpenCase(name, control.CaseGuessed) != nil {
		return nil
	}
	return tr.openCase(control.AccountCase{
		Login: name,
		Kind:  control.CaseGuessed,
		Since: timeFromUnix(at),
		Text:  fmt.Sprintf(rapidFailuresCaseText, e.Source),
	})
}

// These are the descriptions of cases that operators see. They omit the number of attacking addresses, which would
// change every minute.
const (
	attackCaseText     = "distributed brute-force attack on its password"
	newNetworkCaseText = "successful login from a new network (%s) during a brute-force attack"

	rapidFailuresCaseText = "rapid failed logins from %s, which is not blocked because your users log in there; " +
		"a device has an old password or login name, or someone there is guessing the password"
)

// addSourceToBlock adds s to result.SourcesToBlock, unless many accounts log in from that source.
func (tr *Tracker) addSourceToBlock(s source, result *Result) {
	if tr.accounts.accountsPerSource[s] < minSharedSourceAccounts {
		result.SourcesToBlock = append(result.SourcesToBlock, s.addr())
	}
}

// Tick ends expired attacks and deletes old records. Call it once a minute.
func (tr *Tracker) Tick(now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	at := unixSeconds(now)
	tr.failures.decay(at)
	maps.DeleteFunc(tr.peerFailures, func(_ string, r peerReport) bool {
		return !isRecent(r.receivedAt, at, peerReportTTL)
	})
	tr.sweepCases(at)
	tr.sweepUnknownNames(at)

	// Each call sweeps a sixteenth of the accounts, so that the lock is not held for long.
	for range numShards / 16 {
		tr.accounts.sweep(&tr.accounts.shards[tr.nextShardToSweep], at, tr.retention)
		tr.nextShardToSweep = (tr.nextShardToSweep + 1) % numShards
	}
}
