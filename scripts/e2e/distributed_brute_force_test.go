//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// sprayAttack is a distributed brute-force attack: many addresses guess the password of user1, on one or more hosts.
type sprayAttack struct {
	t        *testing.T
	topology *lab.Topology
	hosts    []netip.AddrPort
	sources  []netip.Addr
	start    time.Time

	mu         sync.Mutex
	guessTimes map[netip.Addr][]time.Duration // times of the rejected logins, relative to start
}

// firstRoamingSubnet is the first /24 of lab.Attack4 that is reserved for the account owner's roaming logins. No
// attacker has an address in it or above it.
const firstRoamingSubnet = 156

// newSprayAttack prepares an attack from 200 addresses, or from 2,000 in the long variant.
func newSprayAttack(t *testing.T, top *lab.Topology, hosts ...netip.AddrPort) *sprayAttack {
	n := 200
	if testenv.Long.IsMet() {
		n = 2000
	}

	// Take twice as many, so that enough remain without those in the roaming networks.
	sources := slices.DeleteFunc(lab.Sources(lab.Attack4, 2*n), func(a netip.Addr) bool {
		return a.As4()[2] >= firstRoamingSubnet
	})
	return &sprayAttack{
		t:          t,
		topology:   top,
		hosts:      hosts,
		sources:    sources[:n],
		start:      time.Now(),
		guessTimes: map[netip.Addr][]time.Duration{},
	}
}

// runRound makes one login attempt from each address. In each round, an address targets a different host.
func (s *sprayAttack) runRound(round int) {
	var all sync.WaitGroup
	// Use fewer connections than the server has processes, so that the attack does not count as a flood.
	slots := make(chan struct{}, 60)

	for i, a := range s.sources {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			o := lab.SASLOptions{
				Talk:       lab.Talk{Connect: time.Second, Reply: 5 * time.Second},
				Attempts:   1,
				PerSession: 1,
				Users:      []string{"user1@example.org"},
			}
			host := s.hosts[(i+round)%len(s.hosts)]
			result := lab.RunSASLBruteForce(s.t.Context(), s.topology.Net, a, host, o)

			if result.Rejected > 0 {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.guessTimes[a] = append(s.guessTimes[a], time.Since(s.start))
			}
		})
	}
	all.Wait()
}

// run carries out the attack and checks that no address gets a second guess after the first minute. In the short
// variant, the deadline is the start of the third round.
func (s *sprayAttack) run() {
	s.t.Helper()
	const minRounds = 3
	isLong := testenv.Long.IsMet()
	needsMoreTime := func() bool { return isLong && time.Since(s.start) < 3*time.Minute }

	deadline := time.Minute
	for round := 0; round < minRounds || needsMoreTime(); round++ {
		if round == minRounds-1 && !isLong {
			deadline = time.Since(s.start)
		}
		s.runRound(round)
	}

	// Find the latest guess of any address that had more than one.
	repeaters := 0
	last := time.Duration(0)
	total := 0
	for _, when := range s.guessTimes {
		total += len(when)
		if len(when) > 1 {
			repeaters++
			last = max(last, when[len(when)-1])
		}
	}
	s.t.Logf("%d addresses had %d guesses in %s; %d had more than one, the last after %s",
		len(s.guessTimes), total, time.Since(s.start).Round(time.Second), repeaters, last.Round(time.Millisecond))

	if len(s.guessTimes) < len(s.sources)*9/10 {
		s.t.Errorf("%d of %d addresses had a guess, want at least 90%%", len(s.guessTimes), len(s.sources))
	}
	if last > deadline {
		s.t.Errorf("an address had a second guess after %s, want none after %s", last, deadline)
	}
}

// startOwnerLogins submits mail as the account owner until ctx is canceled, alternating between the usual address and a
// network that the account has never used. The returned function waits for the last login.
func (s *sprayAttack) startOwnerLogins(ctx context.Context) (done func()) {
	var all sync.WaitGroup
	logIn := func(from netip.Addr, i int) {
		o := lab.LegitimateOptions{
			Talk:     lab.Talk{Connect: 5 * time.Second, Reply: waitTimeout},
			User:     "user1@example.org",
			Password: "secret",
		}
		got := lab.SendLegitimateMail(s.t.Context(), s.topology.Net, from, s.hosts[i%len(s.hosts)], o)
		if got.Accepted != 1 {
			s.t.Errorf("the owner cannot send from %s: %+v", from, got)
		}
	}

	all.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			logIn(lab.Legitimate4, i)
			roaming := netip.AddrFrom4([4]byte{198, 18, byte(firstRoamingSubnet + i%100), 200})
			logIn(roaming, i)
			select {
			case <-ctx.Done():
			case <-time.After(500 * time.Millisecond):
			}
		}
	})
	return all.Wait
}

// TestDistributedBruteForceIsBlocked guesses the password of one account from many addresses. Each address gets only
// one guess, the owner can log in from anywhere, and the operator is warned. A single typo from the owner's usual
// address causes no delay.
func TestDistributedBruteForceIsBlocked(t *testing.T) {
	r := newRig(t, lab.Options{}, "")
	r.start()

	// Earlier logins make lab.Legitimate4 the usual address of two users.
	for _, user := range []string{"user1@example.org", "user2@example.org"} {
		if !r.canSubmit(user, lab.Legitimate4) {
			t.Fatalf("%s cannot log in", user)
		}
	}
	r.awaitLogRead()

	// The owner keeps logging in during the attack.
	attack := newSprayAttack(t, r.topology, submissionAddr)
	ctx, cancel := context.WithCancel(t.Context())
	awaitOwner := attack.startOwnerLogins(ctx)
	attack.run()
	cancel()
	awaitOwner()

	// One typo from the usual address does not block the owner.
	typo := lab.SASLOptions{Talk: longTimeouts, Attempts: 1, Users: []string{"user1@example.org"}}
	got := lab.RunSASLBruteForce(t.Context(), r.topology.Net, lab.Legitimate4, submissionAddr, typo)
	if got.Rejected != 1 {
		t.Errorf("a wrong password from the usual address gave %+v, want one rejection", got)
	}
	r.awaitLogRead()
	if !r.canSubmit("user1@example.org", lab.Legitimate4) {
		t.Error("the owner cannot log in after one typo from the usual address")
	}

	// The operator is told about the attack, but the explanation of a block does not name the account.
	accounts := ctlJSON[control.Accounts](r, "accounts", "user1").Accounts
	if len(accounts) != 1 || accounts[0].Guessed == nil {
		t.Fatalf("accounts user1 = %+v, want one account that is under attack", accounts)
	}
	if got, want := accounts[0].Guessed.Sources, len(attack.sources)/2; got < want {
		t.Fatalf("the account is attacked from %d sources, want at least %d", got, want)
	}
	expectContains(t, "warnings", r.warnings(),
		"distributed brute-force attack on user1@example.org", "successful login from a new network")

	w := r.why(attack.sources[0])
	if !w.Decision.Drop {
		t.Errorf("the attacker %s is not blocked", attack.sources[0])
	}
	expectContains(t, "why", w.Words, "failed to log in to an account that is under attack")
	expectLacks(t, "why", fmt.Sprint(w), "user1")
	t.Log(r.mustCtl("accounts"))

	// The account's addresses can be erased.
	r.mustCtl("accounts", "forget", "user1@example.org")
	expectLacks(t, "accounts after forget", r.mustCtl("accounts", "user1"), "198.18.")
}

// TestDistributedBruteForceAcrossCluster runs a distributed brute-force attack in which each address moves on to the
// next node of a three-node cluster after each guess. Each node must detect the attack.
func TestDistributedBruteForceAcrossCluster(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	c := startCluster(t, clusterOptions{nodes: 3, withPostfix: 3})
	var hosts []netip.AddrPort
	for i, r := range c.nodes {
		hosts = append(hosts, netip.AddrPortFrom(lab.MXAddr4(i), 587))
		o := lab.LegitimateOptions{Talk: longTimeouts, User: "user1@example.org", Password: "secret"}
		r.mustDeliver(lab.Legitimate4, hosts[i], o)
		r.awaitLogRead()
	}

	attack := newSprayAttack(t, c.topology, hosts...)
	ctx, cancel := context.WithCancel(t.Context())
	awaitOwner := attack.startOwnerLogins(ctx)
	attack.run()
	cancel()
	awaitOwner()

	// A node consults its peers' counts when a login fails. The peers may have blocked all attackers before that, so
	// one more address guesses on each node.
	guess := lab.SASLOptions{Talk: lab.Talk{Connect: time.Second}, Attempts: 1, Users: []string{"user1@example.org"}}
	for i, r := range c.nodes {
		latecomer := netip.AddrFrom4([4]byte{198, 18, byte(i), 250})
		r.eventually("the node has detected the brute-force attack", func() bool {
			lab.RunSASLBruteForce(t.Context(), c.topology.Net, latecomer, hosts[i], guess)
			accounts := ctlJSON[control.Accounts](r, "accounts", "user1@example.org").Accounts
			return len(accounts) == 1 && accounts[0].Guessed != nil
		})
	}
}
