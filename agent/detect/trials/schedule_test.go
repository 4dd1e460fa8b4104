package trials

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// firstTrial is the time at which the first trial of a block from blockOf is due.
var firstTrial = t0.Add(basePause)

// blockOf returns a block of one client that lasts three days from t0.
func blockOf(client netip.Prefix) *Block {
	return &Block{Client: client, Prefix: client, Since: t0, Until: t0.AddDate(0, 0, 3)}
}

func connectionFrom(a netip.Addr) Connection {
	return Connection{Peer: netip.AddrPortFrom(a, 40000), Port: 25, Service: maillog.ServiceMX}
}

// sendSYN reports a dropped attempt from an address, and returns the number of connections that it is offered.
func (s *Schedule) sendSYN(b *Block, from netip.Addr, now time.Time) int {
	s.TakeChanges()
	s.Admit(b, Past{}, connectionFrom(from), false, now)
	return s.TakeChanges().Offers[0].Count
}

// connect starts a trial with one open connection.
func (s *Schedule) connect(b *Block, now time.Time) Connection {
	c := connectionFrom(b.Client.Addr())
	s.sendSYN(b, b.Client.Addr(), now)
	s.Admit(b, Past{}, c, true, now)
	return c
}

// guess returns a failed login under a new name.
func guess() Offence {
	return Offence{Event: &maillog.Event{Kind: maillog.AuthFailure, User: 1 << 40, Count: 1}, Login: score.GuessedLogin}
}

func TestLoginMakesClientKnown(t *testing.T) {
	for _, tt := range []struct {
		past             Past
		needsLogin, want bool
	}{
		{Past{}, false, false},
		{Past{HadMail: true}, false, true},
		{Past{HadLogin: true}, false, true},
		{Past{HadMail: true}, true, false},
		{Past{HadLogin: true}, true, true},
	} {
		b := blockOf(clientNumber(1))
		b.NeedsLogin = tt.needsLogin
		if got := New(1).Status(b, tt.past, t0).IsKnown; got != tt.want {
			t.Errorf("with %+v and NeedsLogin %t, IsKnown = %t, want %t", tt.past, tt.needsLogin, got, tt.want)
		}
	}
}

// An attacker must not become known by the mail with which it has passed a trial.
func TestLaterBlockKeepsPastOfFirstBlock(t *testing.T) {
	s := New(1)
	first := blockOf(clientNumber(1))
	s.RecordLift(first, Past{}, firstTrial)

	second := *first
	second.Since = first.Until.Add(time.Hour)
	second.Until = second.Since.AddDate(0, 0, 3)
	if s.Status(&second, Past{HadMail: true}, second.Since).IsKnown {
		t.Error("the client is known in its second block, want it to stay unknown")
	}
}

func TestPausesAreShorterOnNewInstallation(t *testing.T) {
	for isNewInstall, want := range map[bool]time.Duration{false: 16 * time.Hour, true: 3 * time.Hour} {
		s := New(1)
		b := blockOf(clientNumber(1))
		b.IsNewInstall = isNewInstall
		s.connect(b, firstTrial)
		for range 10 {
			s.Charge(b, guess(), firstTrial)
		}

		if got := s.Status(b, Past{}, firstTrial).Next.Sub(firstTrial); got != want {
			t.Errorf("with IsNewInstall %t, the pause is %v, want %v", isNewInstall, got, want)
		}
	}
}

func TestGuessesFromManyAddressesPauseTheirNetwork(t *testing.T) {
	s := New(1)
	inNetwork := func(i int) *Block {
		b := blockOf(clientNumber(i))
		b.Prefix = netip.MustParsePrefix("100.0.0.0/24")
		return b
	}

	for i := range networkLoginNames {
		if next := s.Status(inNetwork(i), Past{}, firstTrial).Next; next.After(firstTrial) {
			t.Fatalf("after %d guesses, a new address must wait until %v, want no wait", i, next)
		}
		s.connect(inNetwork(i), firstTrial)
		s.Charge(inNetwork(i), guess(), firstTrial)
	}

	neighbor := inNetwork(200)
	if got := s.Status(neighbor, Past{}, firstTrial).Next.Sub(firstTrial); got != maxPause {
		t.Errorf("an unknown client in the network must wait %v, want %v", got, maxPause)
	}
	if next := s.Status(neighbor, Past{HadLogin: true}, firstTrial).Next; next.After(firstTrial) {
		t.Errorf("a known client in the network must wait until %v, want no wait", next)
	}
}

func TestOnlyNamedUnknownRecipientsAreRemembered(t *testing.T) {
	s := New(1)
	b := blockOf(clientNumber(1))
	s.connect(b, firstTrial)

	const name = 1 << 40
	nameless := &maillog.Event{Kind: maillog.UnknownRecipient, Count: 1}
	named := &maillog.Event{Kind: maillog.UnknownRecipient, User: name, Count: 1}
	s.Charge(b, Offence{Event: nameless, Points: 10}, firstTrial)
	s.Charge(b, Offence{Event: &maillog.Event{Kind: maillog.AuthFailure, User: name, Count: 1}}, firstTrial)
	for _, event := range []*maillog.Event{nameless, named} {
		if s.IsCharged(b.Client, event, firstTrial) {
			t.Errorf("IsCharged for the recipient %#x = true, want false", event.User)
		}
	}

	s.Charge(b, Offence{Event: named, Points: 10}, firstTrial)
	if !s.IsCharged(b.Client, named, firstTrial) {
		t.Error("IsCharged for a recipient that has been charged = false, want true")
	}
}

func TestRecentTrialsAreLimitedWhileInUse(t *testing.T) {
	s := New(1)
	for i := range maxRecentTrials - 1 {
		s.connect(blockOf(clientNumber(i)), firstTrial)
	}
	offered, waiting := blockOf(clientNumber(100)), blockOf(clientNumber(101))
	isOffered := func(b *Block) bool { return s.sendSYN(b, b.Client.Addr(), firstTrial) > 0 }

	if !isOffered(offered) {
		t.Fatal("the last client within the limit got no offer, want one")
	}
	if isOffered(waiting) {
		t.Error("a client beyond the limit got an offer, want none")
	}
	if !isOffered(offered) {
		t.Error("a repeated SYN lost its offer, want it kept")
	}

	s.Release(clientNumber(0), connectionFrom(clientNumber(0).Addr()), firstTrial)
	if !isOffered(waiting) {
		t.Error("the waiting client got no offer after another had disconnected, want one")
	}
}

func TestOffersToOneIPv6ClientAreLimited(t *testing.T) {
	s := New(1)
	b := blockOf(netip.MustParsePrefix("2001:db8::/64"))

	offers := 0
	from := b.Client.Addr()
	for range 2 * maxOfferedAddrs {
		from = from.Next()
		if s.sendSYN(b, from, firstTrial) > 0 {
			offers++
		}
	}
	if offers != maxOfferedAddrs {
		t.Errorf("%d addresses got an offer, want %d", offers, maxOfferedAddrs)
	}
}

func TestClientBecomesKnownBetweenBlocks(t *testing.T) {
	for _, past := range []Past{{HadMail: true}, {HadLogin: true}} {
		s := New(1)
		first := blockOf(clientNumber(1))
		s.RecordLift(first, Past{}, firstTrial)

		second := *first
		second.Since = first.Until.AddDate(0, 0, 1)
		second.Until = second.Since.AddDate(0, 0, 3)
		if !s.Status(&second, past, second.Since).IsKnown {
			t.Errorf("with %+v, the client is unknown a day after its first block, want it known", past)
		}
	}
}
