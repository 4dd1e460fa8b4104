package traffic

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"time"
)

// A site is the simulated mail server that writes a randomized log. Its configuration is also random.
//
// The local part of a recipient shows what it is: u7@example.org is a user, gone7@example.org is a deleted account, and
// try7@example.org has never existed. Of the two spamtraps, only honeypot@example.org has a mailbox.
type site struct {
	*generator
	addingAttackers bool // whether the hosts that are currently being generated are attackers

	userCount        int
	deletedUserCount int // number of deleted accounts that still get mail

	greylistDelay    time.Duration                  // greylisting delay for unknown clients; 0 disables it
	greylistedAt     map[greylistKey]time.Duration  // time at which each message was first greylisted
	greylistPassedAt map[netip.Prefix]time.Duration // time at which each network passed greylisting

	connectionRateLimit int // connections per minute from one address; 0 means no limit
	connectionRates     map[netip.Addr]connectionRate

	spamRejectRate           float64 // fraction of spam that the content filter rejects
	usesPostscreen           bool
	bouncesUnknownRecipients bool   // whether unknown recipients are accepted and bounced later
	defersUnknownRecipients  bool   // whether unknown recipients are deferred (4xx), as during a migration
	omitsFailedLoginName     bool   // whether failed logins are logged without the user name
	userDBOutage             period // the time in which all recipients are unknown

	usedPrefixes map[netip.Prefix]bool // the source prefixes of all hosts so far
}

// A period is a part of the log's time. The zero value is empty.
type period struct{ start, end time.Duration }

func (p period) contains(at time.Duration) bool { return at >= p.start && at < p.end }

func newSite(o RandomizedOptions) *site {
	g := &generator{rnd: rand.New(rand.NewPCG(o.Seed, 0x686162697473)), hostByPrefix: map[netip.Prefix]*Host{}}
	g.opts.Seed = o.Seed
	g.end = time.Duration(o.Days) * day
	s := &site{
		generator:        g,
		usedPrefixes:     map[netip.Prefix]bool{},
		greylistedAt:     map[greylistKey]time.Duration{},
		greylistPassedAt: map[netip.Prefix]time.Duration{},
		connectionRates:  map[netip.Addr]connectionRate{},
	}

	// Choose the server's configuration.
	s.userCount = s.randInt(30, 2000)
	s.deletedUserCount = 1 + int(float64(s.userCount)*s.logUniform(0.05, 1))
	if s.withProbability(0.4) {
		s.greylistDelay = s.randDuration(time.Minute, 15*time.Minute)
	}
	if s.withProbability(0.8) {
		s.spamRejectRate = 0.2 + 0.75*s.rnd.Float64()
	}
	if s.withProbability(0.3) {
		s.connectionRateLimit = s.randInt(20, 300)
	}
	s.usesPostscreen = s.withProbability(0.4)
	s.bouncesUnknownRecipients = s.withProbability(0.1)
	s.defersUnknownRecipients = s.withProbability(0.1)
	s.omitsFailedLoginName = s.withProbability(0.4)
	if s.withProbability(0.2) { // during a user database outage, all recipients are unknown
		s.userDBOutage.start = s.randomTime()
		s.userDBOutage.end = s.userDBOutage.start + s.randDuration(time.Minute, time.Hour)
	}
	return s
}

func (s *site) randomTime() time.Duration { return s.uniformDuration(s.end) }

// randomNetwork returns a random /24 or /48. It may already be in use, because attackers and legitimate senders are
// customers of the same hosting providers.
func (s *site) randomNetwork() netip.Prefix {
	if s.withProbability(0.15) {
		addr := [16]byte{0x20, 1, 0xd, 0xb8, byte(s.rnd.IntN(256)), byte(s.rnd.IntN(256))}
		return netip.PrefixFrom(netip.AddrFrom16(addr), 48)
	}
	addr := [4]byte{198, byte(18 + s.rnd.IntN(2)), byte(s.rnd.IntN(256)), 0}
	return netip.PrefixFrom(netip.AddrFrom4(addr), 24)
}

// randomAddr returns a random address in a /24 or /48.
func (s *site) randomAddr(network netip.Prefix) netip.Addr {
	if network.Addr().Is4() {
		b := network.Addr().As4()
		b[3] = byte(1 + s.rnd.IntN(254))
		return netip.AddrFrom4(b)
	}

	b := network.Addr().As16()
	b[6] = byte(s.rnd.IntN(256))
	b[7] = byte(s.rnd.IntN(256))
	b[15] = byte(1 + s.rnd.IntN(255))
	return netip.AddrFrom16(b)
}

// newHostIn creates a host with a previously unused address in the network, and sets its clock to a random time.
func (s *site) newHostIn(network netip.Prefix, role string) *actor {
	addr := s.randomAddr(network)
	for s.usedPrefixes[SourcePrefix(addr)] {
		if s.withProbability(0.05) {
			network = s.randomNetwork() // the network is probably full, so try another
		}
		addr = s.randomAddr(network)
	}
	s.usedPrefixes[SourcePrefix(addr)] = true

	// Nine in ten legitimate hosts have a name, but only one in ten attackers.
	a := s.newActor(addr.String(), role, s.addingAttackers)
	a.name = "unknown"
	hasName := s.withProbability(0.9)
	if s.addingAttackers {
		hasName = !hasName
	}
	if hasName {
		a.name = fmt.Sprintf("h%d.example.%s", len(s.hosts), randomElement(s.rnd, []string{"com", "net"}))
	}

	a.now = s.randomTime()
	if s.addingAttackers {
		// Start the attack in the first 80% of the log, so that the log does not end just after the attack has begun.
		a.now = a.now * 4 / 5
	}
	return a
}

// SourcePrefix returns the prefix that is blocked for an address: its /32 for IPv4 and its /64 for IPv6.
func SourcePrefix(a netip.Addr) netip.Prefix {
	bits := 32
	if a.Is6() {
		bits = 64
	}
	p, _ := a.Prefix(bits)
	return p
}

// rotateIPv6Addr switches an IPv6 host to another address in its /64, as such hosts do daily or for each connection.
func (a *actor) rotateIPv6Addr() {
	if a.addr.Is6() {
		b := a.addr.As16()
		for i := 8; i < 16; i++ {
			b[i] = byte(a.gen.rnd.IntN(256))
		}
		a.addr = netip.AddrFrom16(b)
	}
}

func (s *site) newHost(role string) *actor { return s.newHostIn(s.randomNetwork(), role) }

// newPool creates a sender's pool of hosts, spread over the given number of networks.
func (s *site) newPool(role string, hosts, networks int) []*actor {
	var pool []*actor
	var nets []netip.Prefix
	for range networks {
		nets = append(nets, s.randomNetwork())
	}
	for range hosts {
		pool = append(pool, s.newHostIn(randomElement(s.rnd, nets), role))
	}
	return pool
}

// oneNetwork is the argument of newPool that puts all hosts in the same network, as far as they fit.
const oneNetwork = 1

// newPoolOfOne creates the pool of a sender that has a single host.
func (s *site) newPoolOfOne(role string) []*actor { return s.newPool(role, 1, oneNetwork) }

func (s *site) randomUser() string { return userName(s.rnd.IntN(s.userCount)) }

func (s *site) randomDeletedUser() string {
	return fmt.Sprintf("gone%d@example.org", s.rnd.IntN(s.deletedUserCount))
}

func (s *site) randomUnknownUser() string { return fmt.Sprintf("try%d@example.org", s.rnd.IntN(1e7)) }

func (s *site) randomSpamtrap() string {
	return randomElement(s.rnd, []string{"honeypot@example.org", "info@old.example.org"})
}

// noneStale is the argument of recipientList for a list in which all recipients exist.
const noneStale = 0

// recipientList returns n random recipients. staleFraction is the fraction of them that are deleted accounts.
func (s *site) recipientList(n int, staleFraction float64) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = s.randomUser()
		if s.withProbability(staleFraction) {
			list[i] = s.randomDeletedUser()
		}
	}
	return list
}

// mailboxExists reports whether rcpt has a mailbox at the given time. A third of the deleted accounts still exist when
// the log begins, and are deleted later.
func (s *site) mailboxExists(rcpt string, at time.Duration) bool {
	if s.userDBOutage.contains(at) {
		return false
	}

	var account uint64
	_, err := fmt.Sscanf(rcpt, "gone%d@", &account)
	if err == nil && account%3 == 0 {
		// A multiplicative hash of the account's number gives the same time on every call.
		deletedAt := time.Duration(account * 0x9e3779b97f4a7c15 % uint64(s.end))
		return at < deletedAt
	}

	isUser := rcpt[0] == 'u'
	return isUser || rcpt == "honeypot@example.org"
}
