package accounts

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// An account is a login name with at least one successful login. It is stored as JSON. Times are Unix times in seconds.
type account struct {
	Name            string           `json:"name"`
	Aliases         []string         `json:"also,omitempty"` // other login names; see aliasDetector
	FirstLogin      uint32           `json:"first"`
	LastLogin       uint32           `json:"last"`
	Networks        []loginNetwork   `json:"places,omitempty"`
	FailingNetworks []failingNetwork `json:"failing,omitempty"`
	EvictedNetworks *distinctWindow  `json:"more,omitempty"` // approximate set of the networks that no longer fit in Networks
	// Attack is a copy of the ongoing brute-force attack. It is set only while the account is saved or restored.
	Attack *attack `json:"guess,omitempty"`

	// newNetworksToday counts the networks that were first used on currentDay, which is in days since the Unix epoch.
	currentDay, newNetworksToday uint32
}

// A loginNetwork is a network with successful logins to an account.
type loginNetwork struct {
	Source     source `json:"source"` // most recent source in the network
	FirstLogin uint32 `json:"first"`
	LastLogin  uint32 `json:"last"`
	ActiveDays uint32 `json:"days"`
	// Untrusted is set if the account first used this network on a day with too many new networks. Logins from such a
	// network do not make it trusted for other accounts.
	Untrusted bool `json:"doubt,omitempty"`
	// InterfaceID is the lower half of the IPv6 address of the last login. It is 0 for IPv4, and if it is unknown.
	InterfaceID uint64 `json:"interface_id,omitempty"`

	isIndexed bool
}

// setSource records the address of the last login.
func (n *loginNetwork) setSource(from netip.Addr) {
	n.Source = sourceOf(from)
	if !n.Source.is4() {
		address := from.As16()
		n.InterfaceID = binary.BigEndian.Uint64(address[8:])
	}
}

// lastAddress returns the address of the last login, or its /64 if no more is known.
func (n *loginNetwork) lastAddress() netip.Prefix {
	if n.InterfaceID == 0 {
		return n.Source.prefix()
	}

	address := n.Source.addr().As16()
	binary.BigEndian.PutUint64(address[8:], n.InterfaceID)
	return netip.PrefixFrom(netip.AddrFrom16(address), 128)
}

// A failingNetwork is a network with failed logins to an account.
type failingNetwork struct {
	Source       source `json:"source"` // most recent source in the network
	FirstFailure uint32 `json:"since"`
	LastFailure  uint32 `json:"last"`
	Count        uint32 `json:"times"`
	HasLogins    bool   `json:"known,omitempty"` // the network also has successful logins
}

// findNetwork returns the account's record for the network of s, or nil if there is none.
func (a *account) findNetwork(s source) *loginNetwork {
	for i := range a.Networks {
		if a.Networks[i].Source.network() == s.network() {
			return &a.Networks[i]
		}
	}
	return nil
}

// hasEvictedNetwork reports whether the network of s had successful logins but was evicted from the account's list.
func (a *account) hasEvictedNetwork(s source, at uint32) bool {
	return a.EvictedNetworks != nil && a.EvictedNetworks.has(s.networkHash(), at)
}

// recordFailures records n failed logins from s.
func (a *account) recordFailures(s source, n int, at uint32, known bool) {
	i := slices.IndexFunc(a.FailingNetworks, func(f failingNetwork) bool { return f.Source.network() == s.network() })
	if i < 0 {
		if len(a.FailingNetworks) >= maxFailingNetworks && !a.evictFailingNetwork(known) {
			return
		}
		i = len(a.FailingNetworks)
		a.FailingNetworks = append(a.FailingNetworks, failingNetwork{FirstFailure: at})
	}
	f := &a.FailingNetworks[i]
	if at > f.LastFailure+failureStreakGap {
		f.FirstFailure = at
		f.Count = 0
	}
	f.Source = s
	f.LastFailure = max(f.LastFailure, at)
	f.HasLogins = known
	f.Count += uint32(n)
}

// evictFailingNetwork removes the oldest record of failures from a network without successful logins, and reports
// whether it made room. Failures from a network with successful logins indicate an outdated saved password, so they are
// evicted only if forKnown is true, meaning that the new record is also for such a network.
func (a *account) evictFailingNetwork(forKnown bool) bool {
	oldest := -1
	for i, f := range a.FailingNetworks {
		if !f.HasLogins && (oldest < 0 || f.LastFailure < a.FailingNetworks[oldest].LastFailure) {
			oldest = i
		}
	}
	if oldest < 0 && forKnown {
		for i, f := range a.FailingNetworks {
			if oldest < 0 || f.LastFailure < a.FailingNetworks[oldest].LastFailure {
				oldest = i
			}
		}
	}
	if oldest < 0 {
		return false
	}
	a.FailingNetworks = slices.Delete(a.FailingNetworks, oldest, oldest+1)
	return true
}

// An accountSet holds all accounts, indexed by name, source and network.
type accountSet struct {
	shards               [numShards]shard
	count                int
	evictedWindowSeconds uint32                  // period length of each account's EvictedNetworks set, in seconds
	aliases              map[string]string       // maps an alias to the account's name
	accountsPerSource    map[source]int          // number of accounts that log in from each source
	usersPerNetwork      map[source]networkUsers // accounts per network, excluding networks marked as untrusted
}

// networkUsers records how many accounts log in from a network, and since when.
type networkUsers struct {
	accountCount int
	firstLogin   uint32
}

const numShards = 256

// A shard is a group of accounts that is saved as one record.
type shard struct {
	accounts     map[string]*account
	dirty        bool
	mustSaveNow  bool   // the next Save must include the shard
	lastSaved    uint32 // Unix time of the last save
	saveInterval uint32 // minimum number of seconds between saves
}

func (p *accountSet) init(retention uint32) {
	p.evictedWindowSeconds = min(retention, knownNetworkTTL) / 2
	p.aliases = map[string]string{}
	p.accountsPerSource = map[source]int{}
	p.usersPerNetwork = map[source]networkUsers{}
}

func (p *accountSet) shardFor(name string) *shard {
	h := fnv.New32a()
	h.Write([]byte(name))
	return &p.shards[h.Sum32()%numShards]
}

// find returns the account with the given name or alias, or nil if the name has no successful login.
func (p *accountSet) find(name string) *account {
	if as, ok := p.aliases[name]; ok {
		name = as
	}
	return p.shardFor(name).accounts[name]
}

// add inserts an account. If its shard is full, the account with the oldest last login is evicted.
func (p *accountSet) add(a *account) {
	x := p.shardFor(a.Name)
	if x.accounts == nil {
		x.accounts = map[string]*account{}
	}
	if len(x.accounts) >= maxAccounts/numShards {
		var oldest *account
		for _, o := range x.accounts {
			if oldest == nil || o.LastLogin < oldest.LastLogin {
				oldest = o
			}
		}
		p.remove(oldest)
	}
	x.accounts[a.Name] = a
	x.dirty = true
	p.count++
	for _, alias := range a.Aliases {
		p.aliases[alias] = a.Name
	}
	for i := range a.Networks {
		p.setIndexed(&a.Networks[i], true)
	}
}

func (p *accountSet) remove(a *account) {
	x := p.shardFor(a.Name)
	delete(x.accounts, a.Name)
	x.dirty = true
	p.count--
	for _, alias := range a.Aliases {
		delete(p.aliases, alias)
	}
	for i := range a.Networks {
		p.setIndexed(&a.Networks[i], false)
	}
}

// setIndexed adds x to the per-source and per-network counts, or removes it from them.
func (p *accountSet) setIndexed(x *loginNetwork, on bool) {
	if x.isIndexed == on {
		return
	}
	x.isIndexed = on
	n := 1
	if !on {
		n = -1
	}
	p.accountsPerSource[x.Source] += n
	if p.accountsPerSource[x.Source] <= 0 {
		delete(p.accountsPerSource, x.Source)
	}
	if x.Untrusted {
		return
	}
	network := x.Source.network()
	c := p.usersPerNetwork[network]
	c.accountCount += n
	if c.accountCount <= 0 {
		delete(p.usersPerNetwork, network)
		return
	}
	if c.firstLogin == 0 || x.FirstLogin < c.firstLogin {
		c.firstLogin = x.FirstLogin
	}
	p.usersPerNetwork[network] = c
}

// evictNetwork moves the account's least recently used network into its approximate set of evicted networks. Some
// accounts have hundreds of networks, such as a login shared by all cash registers of a retail chain.
func (p *accountSet) evictNetwork(a *account, at uint32) {
	oldest := 0
	for i := range a.Networks {
		if a.Networks[i].LastLogin < a.Networks[oldest].LastLogin {
			oldest = i
		}
	}
	x := &a.Networks[oldest]
	if a.EvictedNetworks == nil {
		a.EvictedNetworks = &distinctWindow{periodSeconds: p.evictedWindowSeconds}
	}
	if isRecent(x.LastLogin, at, 2*p.evictedWindowSeconds) {
		a.EvictedNetworks.add(x.Source.networkHash(), at)
	}
	p.setIndexed(x, false)
	a.Networks = slices.Delete(a.Networks, oldest, oldest+1)
}

// recordLogin records a successful login and reports whether its network is new for the account.
func (p *accountSet) recordLogin(a *account, from netip.Addr, at uint32) (isNew bool) {
	s := sourceOf(from)
	x := a.findNetwork(s)
	if x == nil {
		isNew = !a.hasEvictedNetwork(s, at)
		if len(a.Networks) >= maxLoginNetworks {
			p.evictNetwork(a, at)
		}
		if a.currentDay != at/day {
			a.currentDay = at / day
			a.newNetworksToday = 0
		}
		a.newNetworksToday++
		a.Networks = append(a.Networks, loginNetwork{Source: s, FirstLogin: at, Untrusted: a.newNetworksToday > maxNewNetworksPerDay})
		x = &a.Networks[len(a.Networks)-1]
	}
	p.setIndexed(x, false)
	if at/day > x.LastLogin/day {
		x.ActiveDays++
		x.Untrusted = x.Untrusted && x.ActiveDays < 2
	}
	x.setSource(from)
	x.LastLogin = max(x.LastLogin, at)
	p.setIndexed(x, true)
	a.LastLogin = max(a.LastLogin, at)
	if a.FirstLogin == 0 || at < a.FirstLogin {
		a.FirstLogin = at
	}
	p.shardFor(a.Name).dirty = true
	return isNew
}

// sweep deletes a shard's records that are older than retention. Networks without a login for knownNetworkTTL are
// removed from the per-source and per-network account counts.
func (p *accountSet) sweep(x *shard, now, retention uint32) {
	for _, a := range x.accounts {
		old := func(at uint32) bool { return !isRecent(at, now, retention) }
		was := len(a.Networks) + len(a.FailingNetworks)
		for i := range a.Networks {
			if !isRecent(a.Networks[i].LastLogin, now, min(retention, knownNetworkTTL)) {
				p.setIndexed(&a.Networks[i], false)
			}
		}
		a.Networks = slices.DeleteFunc(a.Networks, func(x loginNetwork) bool { return old(x.LastLogin) })
		a.FailingNetworks = slices.DeleteFunc(a.FailingNetworks, func(f failingNetwork) bool { return old(f.LastFailure) })
		if a.EvictedNetworks != nil {
			number := a.EvictedNetworks.Period
			if a.EvictedNetworks.len(now) == 0 {
				a.EvictedNetworks = nil
			}
			x.dirty = x.dirty || a.EvictedNetworks == nil || a.EvictedNetworks.Period != number
		}
		if len(a.Networks) == 0 {
			p.remove(a)
		} else if len(a.Networks)+len(a.FailingNetworks) != was {
			x.dirty = true
		}
	}
}

// normalizeLogin returns the canonical form of a login name, or "" if the name is invalid.
func normalizeLogin(login []byte) string {
	if len(login) == 0 || len(login) > maxNameLen {
		return ""
	}
	name := strings.ToLower(strings.TrimSpace(string(login)))
	if strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "" // control characters could manipulate terminals and notifications
	}
	return name
}
