package responder

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeDNS is a resolver whose records are keyed by name and type. A key with an empty value simulates a failed lookup.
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

// Replies are safe only if no sender verifies the certificate and no other MX would have accepted the mail.
func TestSafetyCheckDetectsExternalMXAndCertVerification(t *testing.T) {
	records := fakeDNS{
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

	// This host has the address 198.18.0.1 and the name nat.example.org. Its peer is mx2.
	classifier := &mxClassifier{
		host:        "nat.example.org",
		ownPrefixes: []netip.Prefix{netip.MustParsePrefix("198.18.0.1/32")},
		peers:       []block.Never{allowlist.PeerRule(netip.MustParseAddr("10.0.0.2"), "mx2")},
	}

	t.Run("safe", func(t *testing.T) {
		for domains, wantMX := range map[string]string{
			"good.example":                 "mx.example.org",
			"members.example good.example": "mx.example.org",
			"outside.example":              "nat.example.org",
			"mx.example.org":               "mx.example.org", // a domain without MX records is its own MX

			"elsewhere.example nomail.example gone.example good.example": "mx.example.org",
		} {
			mx, risk := classifier.checkDomains(t.Context(), records, strings.Fields(domains))
			if risk != "" {
				t.Errorf("checkDomains(%q) returned the risk %q, want none", domains, risk)
			}
			if mx.name != wantMX || mx.domain == "" {
				t.Errorf("checkDomains(%q) returned the MX %+v, want %q and its domain", domains, mx, wantMX)
			}
		}
	})

	t.Run("unsafe", func(t *testing.T) {
		for domains, wantRisk := range map[string]string{
			"":                  "own_domains",
			"elsewhere.example": "own_domains",
			"good.example backup.example": "backup.example has another MX that is not a cluster node: " +
				"backup.example.net",
			"good.example sts.example":  "sts.example uses MTA-STS",
			"good.example tlsa.example": "dane.example.org has TLSA records",
			"silent.example":            "cannot look up",
		} {
			mx, risk := classifier.checkDomains(t.Context(), records, strings.Fields(domains))
			if !strings.Contains(risk, wantRisk) {
				t.Errorf("checkDomains(%q) returned the risk %q, want %q", domains, risk, wantRisk)
			}
			if mx != (localMX{}) {
				t.Errorf("checkDomains(%q) returned the MX %+v, want none", domains, mx)
			}
		}
	})
}

var blockedSince = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

// blocked returns the decision to drop packets because of a block that began at blockedSince.
func blocked(prefix string, cause block.Cause, until time.Time) *block.Decision {
	entry := block.Entry{
		Kind:   block.Block,
		Prefix: netip.MustParsePrefix(prefix),
		Cause:  cause,
		Since:  blockedSince,
		Until:  until,
	}
	return &block.Decision{Drop: true, Until: until, By: &entry}
}

// The rejection is permanent only for an unknown client whose own address was blocked manually.
func TestRejectionTextExplainsBlock(t *testing.T) {
	source := netip.MustParseAddr("198.18.0.7")
	var never time.Time

	for _, tt := range []struct {
		decision      *block.Decision
		contact       string
		isKnown       bool
		wantPermanent bool
		wantText      string
	}{
		{
			decision: blocked("198.18.0.7/32", block.Dictionary, blockedSince.AddDate(0, 0, 3)),
			wantText: "mx.example.org has blocked mail from 198.18.0.7 since 2026-12-23 12:00:00 UTC " +
				"because it tried to send mail to nonexistent recipients; " +
				"the block expires at 2026-12-26 12:00:00 UTC; " +
				"for help, write to postmaster@example.org from another server",
		},
		{
			decision: blocked("198.18.0.0/24", block.Manual, never),
			contact:  "https://example.org/mail",
			wantText: "mx.example.org has blocked mail from 198.18.0.0/24 (the network of 198.18.0.7) " +
				"since 2026-12-23 12:00:00 UTC because an administrator or a tool blocked it; " +
				"the block does not expire; " +
				"for help: https://example.org/mail",
		},
		{
			decision:      blocked("198.18.0.7/32", block.Manual, never),
			wantPermanent: true,
			wantText:      "an administrator or a tool blocked it",
		},
		{
			decision: blocked("198.18.0.7/32", block.Manual, never),
			isKnown:  true,
			wantText: "an administrator or a tool blocked it",
		},
		{
			decision: blocked("198.18.0.7/32", block.Trap, never),
			wantText: "because it sent unwanted mail; the block",
		},
		{
			decision: blocked("198.18.0.7/32", block.DNSBL, never),
			wantText: "listed on public blocklists",
		},
		{
			decision: &block.Decision{},
			wantText: "mx.example.org no longer blocks mail from 198.18.0.7; please try again in a few minutes",
		},
	} {
		help := helpText("", tt.contact, "example.org")
		got := buildRejection(tt.decision, "", source, "mx.example.org", help, !tt.isKnown)
		if !strings.Contains(got.Text, tt.wantText) {
			t.Errorf("the reply is %q, want it to contain %q", got.Text, tt.wantText)
		}
		if got.Permanent != tt.wantPermanent {
			t.Errorf("the reply %q is permanent: %t, want %t", got.Text, got.Permanent, tt.wantPermanent)
		}
	}
}

func TestRejectionDoesNotRevealSpamtrap(t *testing.T) {
	const isUnknownClient = true
	source := netip.MustParseAddr("198.18.0.7")
	until := blockedSince.Add(time.Hour)
	forTrap := blocked("198.18.0.7/32", block.Trap, until)
	forComplaints := blocked("198.18.0.7/32", block.Complaint, until)

	trap := buildRejection(forTrap, "trap 1x", source, "mx", "help", isUnknownClient)
	complaint := buildRejection(forComplaints, "complaint 20x", source, "mx", "help", isUnknownClient)

	if trap != complaint {
		t.Errorf("the reply for a spamtrap is %+v, want the same as for complaints: %+v", trap, complaint)
	}
}

// A change in the set of peers triggers a safety check within seconds instead of five minutes.
func TestPeerChangeTriggersEarlySafetyCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		one := allowlist.PeerRule(netip.MustParseAddr("10.0.0.2"), "mx2")
		two := allowlist.PeerRule(netip.MustParseAddr("10.0.0.3"), "mx3")
		// One peer leaves after 12 seconds. The peers are polled every five seconds.
		peers := func() []block.Never {
			if time.Since(start) < 12*time.Second {
				return []block.Never{two, one}
			}
			return []block.Never{two}
		}

		if !waitForPeerChange(t.Context(), unsafeRecheckInterval, []block.Never{one, two}, peers) {
			t.Error("waitForPeerChange() = false, want true")
		}
		if took := time.Since(start); took != 15*time.Second {
			t.Errorf("with a change after 12s, waitForPeerChange took %s, want 15s", took)
		}

		unchangedSince := time.Now()
		waitForPeerChange(t.Context(), unsafeRecheckInterval, []block.Never{two}, peers)
		if took := time.Since(unchangedSince); took != unsafeRecheckInterval {
			t.Errorf("without a change, waitForPeerChange took %s, want %s", took, unsafeRecheckInterval)
		}
	})
}

func TestStatusExplainsDryRun(t *testing.T) {
	var s control.Status
	New(Options{TellBlocked: config.TellBlocked{Enabled: true}, DryRun: true}).Status(&s, nil)
	if want := "no clients are blocked in a dry run"; s.Told == nil || s.Told.Why != want {
		t.Errorf("the status is %+v, want the reason %q", s.Told, want)
	}
}

// A session that continues after `mxshieldctl off` must not claim that mail is rejected.
func TestNoRejectionWhileFilteringIsOff(t *testing.T) {
	table := block.New(block.Options{Origin: "test"})
	source := netip.MustParseAddr("198.18.0.1")
	entry := block.Entry{
		Prefix: netip.PrefixFrom(source, 32),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  time.Now().Add(time.Hour),
	}
	if _, err := table.Apply(entry, time.Now()); err != nil {
		t.Fatal(err)
	}

	off := false
	r := New(Options{
		TellBlocked: config.TellBlocked{Enabled: true},
		Block:       config.DefaultBlock(),
		Table:       table,
		IsShieldOff: func() bool { return off },
	})

	if d, mayReply := r.lookupBlock(source); !d.Drop || !mayReply {
		t.Errorf("while filtering is on: Drop = %t and mayReply = %t, want both true", d.Drop, mayReply)
	}

	off = true
	if d, mayReply := r.lookupBlock(source); d.Drop || mayReply {
		t.Errorf("while filtering is off: Drop = %t and mayReply = %t, want both false", d.Drop, mayReply)
	}
}

// invitingKernel returns err for each invitation.
type invitingKernel struct {
	kernelShield
	err error
}

func (k invitingKernel) Invite(netip.AddrPort, time.Duration) error { return k.err }

// Only the first failure in a minute is logged, which must not affect the counts.
func TestFailedInvitationIsNotCounted(t *testing.T) {
	peer := netip.MustParseAddrPort("198.18.0.1:40000")
	table := block.New(block.Options{Origin: "test"})
	_, err := table.Apply(block.Entry{
		Prefix: netip.PrefixFrom(peer.Addr(), 32),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  time.Now().Add(time.Hour),
	}, time.Now())
	must(t, err)

	log := slog.New(slog.DiscardHandler)
	r := New(Options{
		TellBlocked: config.TellBlocked{Enabled: true},
		Table:       table,
		Warnings:    health.NewWarnings(log),
		Log:         log,
		IsShieldOff: func() bool { return false },
		IsTrialDue:  func(netip.Addr, time.Time) bool { return false },
	})

	r.shield = invitingKernel{err: errors.New("the map is full")}
	r.handleBlockedSYN(peer)
	r.handleBlockedSYN(peer)
	if r.stats.Knocks != 2 || r.stats.Invited != 0 {
		t.Errorf("after two failures: Knocks = %d and Invited = %d, want 2 and 0", r.stats.Knocks, r.stats.Invited)
	}

	r.shield = invitingKernel{}
	r.handleBlockedSYN(peer)
	if r.stats.Invited != 1 {
		t.Errorf("after a success: Invited = %d, want 1", r.stats.Invited)
	}
}

func TestHelpText(t *testing.T) {
	for _, tt := range []struct{ link, contact, domain, want string }{
		{"https://mx.example.org/x", "help@example.org", "example.org",
			"for help: https://mx.example.org/x or help@example.org"},
		{"https://mx.example.org/x", "", "example.org", "for help: https://mx.example.org/x"},
		{"", "", "example.org", "for help, write to postmaster@example.org from another server"},
		{"", "", "", "for help, write to the postmaster from another server"},
	} {
		if got := helpText(tt.link, tt.contact, tt.domain); got != tt.want {
			t.Errorf("helpText(%q, %q, %q) = %q, want %q", tt.link, tt.contact, tt.domain, got, tt.want)
		}
	}
}

func TestMXNameIsThisHostsAmongOwnPrefixes(t *testing.T) {
	records := fakeDNS{
		"example.org. MX":    {"10 mx1.example.org.", "20 mx2.example.org."},
		"mx1.example.org. A": {"198.18.0.1"},
		"mx2.example.org. A": {"198.18.0.2"},
	}
	for clue, classifier := range map[string]*mxClassifier{
		"address":   {ownAddrs: []netip.Addr{netip.MustParseAddr("198.18.0.2")}},
		"host name": {host: "mx2"},
		"peer":      {peers: []block.Never{allowlist.PeerRule(netip.MustParseAddr("10.0.0.1"), "mx1")}},
	} {
		classifier.ownPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.0.0/24")}
		mx, risk := classifier.checkDomains(t.Context(), records, []string{"example.org"})
		if mx.name != "mx2.example.org" {
			t.Errorf("by %s: checkDomains = %+v, %q; want mx2.example.org", clue, mx, risk)
		}
	}
}

func TestBanIsNotDescribedAsManual(t *testing.T) {
	decision := blocked("192.0.2.7/32", block.Manual, time.Time{})
	decision.By.Reason = control.BanReasonPrefix + "postfix-sasl"
	why := control.Why{Decision: *decision}
	rejection := buildRejection(decision, "", decision.By.Prefix.Addr(), "mx", "", false)

	for _, text := range []string{why.BlockReason(), rejection.Text} {
		if !strings.Contains(text, "fail2ban banned it") || strings.Contains(text, "sasl") {
			t.Errorf("got %q, want it to name fail2ban, but not the jail", text)
		}
	}
}
