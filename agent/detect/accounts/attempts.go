package accounts

import (
	"maps"
	"net/netip"
)

// While an account is under a distributed brute-force attack, each source (an IPv4 address or an IPv6 /64) has a
// limited number of login attempts before it is blocked. The number depends on how likely the source is to be the real
// user, judged by the successful logins from its network (a /24 or a /48). attemptLimits has the numbers for each
// level.

// These are the trust levels of a source that fails to log in, from the lowest to the highest.
const (
	trustNone         = iota // the source's network has no successful login
	trustUnknownName         // neither the source's network nor the login name has a successful login
	trustKnownNetwork        // the source's network has a successful login
	// trustOwnNetwork means that the source's network has logged in to this account, or that the source itself has
	// logged in to any account.
	trustOwnNetwork
)

// An attemptLimiter holds a token bucket of failed login attempts for each pair of login name and source. A bucket is
// represented by the Unix time at which it is full again. Each failure moves that time one refill interval ahead, and
// a missing entry is a full bucket.
type attemptLimiter map[attemptKey]uint32

type attemptKey struct {
	nameHash uint64 // hash of the login name
	source   source
}

// consumeAttempts records n failures and reports whether the source has no attempts left.
func (l attemptLimiter) consumeAttempts(key attemptKey, trust, n int, now uint32) (exhausted bool) {
	limit := &attemptLimits[trust]
	if limit.burst == 1 {
		return true // the only attempt has just been used, so no bucket is needed
	}

	fullIfEmpty := now + uint32(limit.burst)*limit.refillInterval
	fullAt := max(l[key], now)
	if fullAt > fullIfEmpty { // the clock was set back, or the source has become more trusted
		fullAt = now
	}
	fullAt += uint32(min(n, limit.burst)) * limit.refillInterval

	if len(l) >= maxAttemptBuckets {
		l.evict(now)
	}
	l[key] = min(fullAt, fullIfEmpty)
	return fullAt > fullIfEmpty-limit.refillInterval // less than one token is left
}

// evict removes the buckets that are full again, and then arbitrary ones if that frees too little space.
func (l attemptLimiter) evict(now uint32) {
	maps.DeleteFunc(l, func(_ attemptKey, fullAt uint32) bool { return fullAt <= now })
	for k := range l {
		if len(l) < maxAttemptBuckets*7/8 {
			return
		}
		delete(l, k)
	}
}

// HasLoginsFrom reports whether the network that contains the address a has had a recent successful login.
func (tr *Tracker) HasLoginsFrom(a netip.Addr) bool {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.accounts.usersPerNetwork[sourceOf(a).network()].accountCount > 0
}

// trustLevel classifies a source that fails to log in to the account a, which is nil if the name never had a successful
// login. attackStart is the start time of the attack on the account, or noAttack. A network whose first login came
// after the attack started is trusted less, because the attacker may have found the password.
func (tr *Tracker) trustLevel(a *account, s source, attackStart, now uint32) int {
	if a != nil {
		if network := a.findNetwork(s); network != nil && isRecent(network.LastLogin, now, knownNetworkTTL) {
			isNewSinceAttack := attackStart != noAttack && network.FirstLogin >= attackStart
			if isNewSinceAttack && !a.hasEvictedNetwork(s, now) {
				return trustKnownNetwork
			}
			return trustOwnNetwork
		}
		if a.hasEvictedNetwork(s, now) {
			return trustOwnNetwork
		}
	}

	isKnownNetwork := tr.accounts.usersPerNetwork[s.network()].accountCount > 0
	switch {
	case isKnownNetwork && tr.accounts.accountsPerSource[s] > 0:
		return trustOwnNetwork
	case isKnownNetwork:
		return trustKnownNetwork
	case a == nil:
		return trustUnknownName
	}
	return trustNone
}
