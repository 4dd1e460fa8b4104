package responder

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// fakeDNS has records by name and type. Of a name without any it knows that it does not answer.
type fakeDNS map[string][]string

func (f fakeDNS) Lookup(_ context.Context, name string, qtype uint16) (ans resolve.Answer, err error) {
	key := dns.Fqdn(name) + " " + dns.TypeToString[qtype]
	list, known := f[key]
	if known && len(list) == 0 {
		return ans, errors.New("no answer")
	}
	for _, data := range list {
		rr, err := dns.NewRR(strings.Replace(key, " ", " 60 IN ", 1) + " " + data)
		if err != nil {
			return ans, err
		}
		ans.Records = append(ans.Records, rr)
	}
	return ans, nil
}

// TestHarmOfAnswers: blocked senders hear something only if every sender that comes here can believe it, and no other server would have
// taken the mail.
func TestHarmOfAnswers(t *testing.T) {
	r := fakeDNS{
		"mx.example.org. A":               {"198.18.0.1"},
		"mx2.example.org. A":              {"198.18.0.2"},
		"nat.example.org. A":              {"198.18.0.3"},
		"backup.example.net. A":           {"198.18.0.9"},
		"dane.example.org. A":             {"198.18.0.1"},
		"good.example. MX":                {"10 mx.example.org."},
		"members.example. MX":             {"10 MX.example.org.", "10 mx2.example.org."},
		"outside.example. MX":             {"10 nat.example.org."},
		"elsewhere.example. MX":           {"10 backup.example.net."},
		"backup.example. MX":              {"10 mx.example.org.", "20 backup.example.net."},
		"sts.example. MX":                 {"10 mx.example.org."},
		"_mta-sts.sts.example. TXT":       {`"v=STSv1; id=20261201"`},
		"tlsa.example. MX":                {"10 dane.example.org."},
		"_25._tcp.dane.example.org. TLSA": {"3 1 1 e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"},
		"nomail.example. MX":              {"0 ."},
		"silent.example. MX":              nil,
	}
	p := &mxPlaces{host: "nat.example.org", here: []netip.Prefix{netip.MustParsePrefix("198.18.0.1/32")}, members: []block.Never{allowlist.PeerRule(netip.MustParseAddr("10.0.0.2"), "mx2")}}
	for _, c := range []struct{ domains, name, harm string }{
		{"good.example", "mx.example.org", ""},
		{"members.example good.example", "mx.example.org", ""},
		{"outside.example", "nat.example.org", ""},
		{"mx.example.org", "mx.example.org", ""}, // no MX record
		{"elsewhere.example nomail.example gone.example good.example", "mx.example.org", ""},
		{"elsewhere.example", "", "own_domains"},
		{"", "", "own_domains"},
		{"good.example backup.example", "", "backup.example has another MX that is no host of the cluster: backup.example.net"},
		{"good.example sts.example", "", "sts.example has MTA-STS"},
		{"good.example tlsa.example", "", "dane.example.org has TLSA records"},
		{"silent.example", "", "cannot be looked up"},
	} {
		name, harm := p.check(t.Context(), r, strings.Fields(c.domains))
		if name != c.name || !strings.Contains(harm, c.harm) || (harm == "") != (c.harm == "") {
			t.Errorf("%s: %q, %q; want %q, %q", c.domains, name, harm, c.name, c.harm)
		}
	}
}

func TestRefusalText(t *testing.T) {
	since := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	source := netip.MustParseAddr("198.18.0.7")
	by := func(prefix string, c block.Cause, until time.Time) *block.Decision {
		return &block.Decision{Drop: true, Until: until, By: &block.Entry{Kind: block.Block, Prefix: netip.MustParsePrefix(prefix), Cause: c, Since: since, Until: until}}
	}
	for _, c := range []struct {
		d        *block.Decision
		contact  string
		stranger bool
		forGood  bool
		want     string
	}{
		{by("198.18.0.7/32", block.Dictionary, since.AddDate(0, 0, 3)), "", true, false,
			"mx.example.org refuses mail from 198.18.0.7 since 2026-12-23 12:00 UTC because it wrote to addresses that do not exist, until 2026-12-26 12:00 UTC; questions: the postmaster, from another mail server"},
		{by("198.18.0.0/24", block.Manual, time.Time{}), "https://example.org/mail", true, false,
			"mx.example.org refuses mail from 198.18.0.0/24, the network of 198.18.0.7, since 2026-12-23 12:00 UTC because somebody here blocked it by hand, until somebody ends this; questions: https://example.org/mail"},
		{by("198.18.0.7/32", block.Manual, time.Time{}), "x", true, true, "somebody here blocked it by hand"},
		{by("198.18.0.7/32", block.Manual, time.Time{}), "x", false, false, "somebody here blocked it by hand"},
		{by("198.18.0.7/32", block.Trap, time.Time{}), "x", true, false, "because it sent unwanted mail, until"},
		{by("198.18.0.7/32", block.DNSBL, time.Time{}), "x", true, false, "public lists name it"},
		{&block.Decision{}, "x", true, false, "mx.example.org does not refuse mail from 198.18.0.7 any more; try again in a few minutes"},
	} {
		got := refusalOf(c.d, "", source, "mx.example.org", c.contact, c.stranger)
		if got.ForGood != c.forGood || !strings.Contains(got.Text, c.want) {
			t.Errorf("%+v, want %v %s", got, c.forGood, c.want)
		}
	}
	trap, complaint := refusalOf(by("198.18.0.7/32", block.Trap, since), "trap 1x", source, "mx", "x", true), refusalOf(by("198.18.0.7/32", block.Complaint, since), "complaint 20x", source, "mx", "x", true)
	if trap != complaint {
		t.Errorf("a trap shows by the answer: %+v, %+v", trap, complaint)
	}
}

// TestHarmWhenHostsJoin: the other MX of a domain is a host of the cluster as soon as it has joined, and not five minutes later.
func TestHarmWhenHostsJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		one, two := allowlist.PeerRule(netip.MustParseAddr("10.0.0.2"), "mx2"), allowlist.PeerRule(netip.MustParseAddr("10.0.0.3"), "mx3")
		others := func() []block.Never {
			if time.Since(began) < 12*time.Second {
				return []block.Never{two, one}
			}
			return []block.Never{two}
		}
		if !awaitOthers(t.Context(), harmAgain, []block.Never{one, two}, others) || time.Since(began) != 15*time.Second {
			t.Errorf("after %s", time.Since(began))
		}
		if awaitOthers(t.Context(), harmAgain, []block.Never{two}, others); time.Since(began) != 15*time.Second+harmAgain {
			t.Errorf("after %s", time.Since(began))
		}
	})
}

// TestTellerInDryRun: status says why nobody hears anything.
func TestTellerInDryRun(t *testing.T) {
	cfg := config.Default()
	cfg.DryRun, cfg.TellBlocked.On = true, true
	var s control.Status
	New(Options{Config: cfg}).Status(&s, nil)
	if s.Told == nil || s.Told.Why != "nobody is blocked in a dry run" {
		t.Errorf("%+v", s.Told)
	}
}

// TestVerdictWhileOff: a conversation that goes on after `mxshieldctl off` does not say that mail is refused.
func TestVerdictWhileOff(t *testing.T) {
	cfg, table, off := config.Default(), block.New(block.Options{Origin: "test"}), false
	cfg.TellBlocked.On = true
	source, until := netip.MustParseAddr("198.18.0.1"), time.Now().Add(time.Hour)
	if _, err := table.Apply(block.Entry{Prefix: netip.PrefixFrom(source, 32), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: until}, time.Now()); err != nil {
		t.Fatal(err)
	}
	teller := New(Options{Config: cfg, Table: table, Off: func() bool { return off }})
	if v, may := teller.verdictOn(source); !v.Drop || !may {
		t.Errorf("%+v, %v", v, may)
	}
	off = true
	if v, may := teller.verdictOn(source); v.Drop || may {
		t.Errorf("while the shield is off: %+v, %v", v, may)
	}
}
