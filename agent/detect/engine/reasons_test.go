package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// wantReason checks the beginning of the reason why a prefix is not blocked. An empty want asks for no reason.
func (f *fixture) wantReason(p, want string) {
	f.t.Helper()
	got := f.WhyNotBlocked(prefix(p), nil, f.now) + "$"
	if !strings.HasPrefix(got, want) || want == "" && got != "$" {
		f.t.Errorf("WhyNotBlocked(%s) = %q, want it to begin with %q", p, got, want)
	}
}

// expireAfter lets the time pass, and has the table remove its expired entries.
func (f *fixture) expireAfter(d time.Duration) {
	f.wait(d)
	f.opts.Table.Expire(f.now)
}

func TestWhyNotBlocked(t *testing.T) {
	single := prefix(client + "/32")
	network, _ := addr(client).Prefix(24)
	start := newFixture(t).now
	at := func(d time.Duration) string { return control.LocalTime(start.Add(d)) }

	misses := func(f *fixture, n int) { f.logEvents(maillog.UnknownRecipient, n) }
	neverBlock := func(rule string, isSender bool) func(*fixture) {
		return func(f *fixture) {
			f.must(f.opts.Table.SetNever([]block.Never{{Prefix: network, Rule: rule, Sender: isSender}}, f.now))
		}
	}
	exceedOnPeer := func(f *fixture) { f.countOnPeer(allowance.Update{Misses: 5000}) }

	for name, tt := range map[string]struct {
		history func(*fixture)
		want    string // $ is the end of the reason
	}{
		"nothing logged": {func(*fixture) {}, ""},
		"only mail":      {func(f *fixture) { f.logEvents(maillog.Delivered, 3) }, ""},
		"blocked":        {func(f *fixture) { f.attack(client) }, ""},

		"few offences": {
			func(f *fixture) { misses(f, 9) },
			"its score of 90 is below the threshold of 100 (9 unknown recipients",
		},
		"decay": {
			func(f *fixture) { misses(f, 8); f.wait(3 * time.Hour) },
			"its score of 20 is below the threshold of 100 (8 unknown recipients, 0 messages accepted, in 0 s). " +
				"The score has fallen over time$",
		},
		"credit": {
			func(f *fixture) { f.send(mailing{extraHits: 1}, 12) },
			"its score of 0 is below the threshold of 100 (12 unknown recipients, 12 messages accepted, in 0 s). " +
				"Its mail or logins have lowered the score$",
		},
		"repeats": {
			func(f *fixture) {
				for range 3 {
					f.logName(maillog.UnknownRecipient, client, nthName(1))
				}
			},
			"its score of 10 is below the threshold of 100 (3 unknown recipients, 0 messages accepted, in 0 s). " +
				"It got no points for 2 repeats or harmless events$",
		},
		"minor offences": {
			func(f *fixture) { f.logEvents(maillog.SenderReject, 20) },
			"its score of 20 is below the threshold of 100 (20 rejected sender addresses, 0 messages accepted, " +
				"in 0 s). It got few points for 20 rejected sender addresses$",
		},
		"few offences after a block": {
			func(f *fixture) { f.attack(client); f.expireAfter(4 * day); misses(f, 1) },
			"its score of 10 is below",
		},

		"old lines with points left": {
			func(f *fixture) { f.readAttack(start.Add(-2 * time.Hour)) },
			"its last offence was logged at " + at(-2*time.Hour) + ", too long ago to cause a block (30 unknown",
		},
		"old lines beyond the allowance": {
			func(f *fixture) {
				for range 3 {
					f.readAttack(start.Add(-2 * time.Hour))
				}
			},
			"its last offence was logged at " + at(-2*time.Hour) + ", too long ago to cause a block, although",
		},
		"old lines without points": {
			func(f *fixture) { misses(f, 3); f.wait(2 * day) },
			"its last offence was logged at " + at(0) + ", too long ago",
		},

		"expired": {
			func(f *fixture) { f.attack(client); f.expireAfter(4 * day) },
			"its block expired at " + at(3*day) + "$",
		},
		"expired with points left": {
			func(f *fixture) {
				f.addBlockBy("mx2", block.Entry{Cause: block.Dictionary, Until: start.Add(time.Minute)})
				misses(f, 12)
				f.expireAfter(2 * time.Minute)
			},
			"its block expired at " + at(time.Minute),
		},
		"expired long ago": {
			func(f *fixture) { f.attack(client); f.expireAfter(20 * day) },
			"its block has ended, and only a new offence can cause another (10 unknown",
		},

		"unblocked": {
			func(f *fixture) { f.attack(client); f.unblock(single, time.Hour) },
			"it was unblocked at " + at(0) + " and is exempt from automatic blocks until " + at(time.Hour) + "$",
		},
		"after the grace period": {
			func(f *fixture) { f.attack(client); f.unblock(single, time.Hour); f.wait(day) },
			"it was unblocked at " + at(0) + "$",
		},
		"offences after the grace period": {
			func(f *fixture) { f.attack(client); f.unblock(single, time.Hour); f.wait(day); misses(f, 2) },
			"its score of 20 is below the threshold of 100 (2 unknown recipients, 0 messages accepted, in 0 s). " +
				"Also, it was unblocked at " + at(0) + "$",
		},
		"grace period without a block": {
			func(f *fixture) { f.unblock(single, time.Hour); misses(f, 15) },
			"it was unblocked at " + at(0) + " and is exempt",
		},
		"unblocked on a peer": {
			func(f *fixture) {
				peer := newNamedFixture(f.t, "mx2")
				peer.unblock(single, time.Hour)
				f.pull(peer)
			},
			"it was unblocked on node mx2 at " + at(0),
		},
		"unblocked despite a feed": {
			func(f *fixture) {
				var list block.Prefixes
				f.must(list.Add(network))
				_, err := f.opts.Table.SetFeed(block.FeedList{Name: "drop", List: list, Since: f.now}, f.now)
				f.must(err)
				f.unblock(single, 0)
			},
			"it was unblocked at " + at(0) + `; the feed "drop" lists it, but the unblock overrides that feed$`,
		},
		"lifted": {
			func(f *fixture) {
				f.attack(client)
				f.applyEntry(block.NewLift(single, block.Dictionary, block.ScopeMX, "trial"))
			},
			"its block was lifted at " + at(0),
		},

		"allowlisted": {
			func(f *fixture) { f.applyEntry(block.Entry{Prefix: single, Kind: block.Allow}) },
			"it has been allowlisted since " + at(0),
		},
		"allowlisted network": {
			func(f *fixture) { f.applyEntry(block.Entry{Prefix: network, Kind: block.Allow}) },
			network.String() + " has been allowlisted since",
		},
		"never blocked": {neverBlock("own address", false), "own address (" + network.String() + ")$"},
		"SPF":           {neverBlock("spf:example.org", true), "it is allowlisted by spf:example.org ("},
		"known on peer": {neverBlock("its mail", true), "it is exempt because of its mail ("},
		"PTR name": {
			func(f *fixture) { f.allowRule = "domain:example.org"; f.attack(client) },
			"it is allowlisted by domain:example.org$",
		},
		"former exemption": {
			func(f *fixture) { f.allowRule = "domain:example.org"; f.attack(client); f.allowRule = "" },
			"it could not be blocked at its last offence",
		},
		"gateway": {
			func(f *fixture) { f.logSuspectMail(suspect{own: 20, hasDomains: true}) },
			"it is exempt from automatic blocks: it sent all of the mail",
		},
		"exempt but below the threshold": {
			func(f *fixture) { f.logSuspectMail(suspect{own: 20, hasDomains: true}); misses(f, 1) },
			"its score of",
		},
		"gateway with mostly misses": {
			func(f *fixture) {
				f.logSuspectMail(suspect{own: 20, hasDomains: true})
				f.countOnPeer(allowance.Update{Misses: 400})
			},
			"it is within its allowance, and otherwise exempt",
		},
		"gateway beyond its allowance": {
			func(f *fixture) {
				gateway := suspect{own: 20, hasName: true, hasDomains: true}
				f.beginSuspectAttack(gateway)
				f.logExcessMiss(gateway)
			},
			"it is exempt from automatic blocks",
		},
		"office with failed logins": {
			func(f *fixture) { f.logEvents(maillog.AuthSuccess, 12); f.logEvents(maillog.AuthFailure, 200) },
			"it is exempt from automatic blocks of the submission ports",
		},
		"office with a miss on port 25": {
			func(f *fixture) { f.logEvents(maillog.AuthSuccess, 12); misses(f, 1) },
			"its score of",
		},
		"DNSWL": {
			func(f *fixture) { f.listPoints = -50; f.attack(client) },
			"it is listed on a DNSWL",
		},
		"DNSWL with few offences": {
			func(f *fixture) { f.listPoints = -50; misses(f, 2) },
			"its score of 20",
		},
		"DNSWL beyond the allowance": {
			func(f *fixture) { f.listPoints = -50; f.logExcessMiss(suspect{hasName: true}) },
			"it is listed on a DNSWL",
		},

		"PTR lookup": {
			func(f *fixture) { f.needsPTR = true; f.attack(client) },
			"its block waits for a reverse DNS lookup",
		},
		"unused DNSBL": {
			func(f *fixture) {
				f.addBlockBy("mx2", block.Entry{Cause: block.DNSBL, List: 7})
				f.opts.Table.SetRejectingLists(nil, f.now)
			},
			"its block by node mx2 is for a DNSBL that this node does not use",
		},
		"suspended peer": {
			func(f *fixture) {
				f.addBlockBy("mx2", block.Entry{Cause: block.Dictionary})
				f.opts.Table.Suspend("mx2", true, f.now)
			},
			"its block by node mx2 is ignored while that node is suspended$",
		},
		"network of a peer": {
			func(f *fixture) { f.addBlockBy("mx2", block.Entry{Prefix: network, Cause: block.Dictionary}) },
			"its block by node mx2 covers a network",
		},

		"few misses on a peer": {
			func(f *fixture) { f.countOnPeer(allowance.Update{Misses: 20}) },
			"it has no points on this node, and too few unknown recipients for a block",
		},
		"misses and more hits on a peer": {
			func(f *fixture) { f.countOnPeer(allowance.Update{Hits: 6000, Misses: 5000}) },
			"it has no points on this node",
		},
		"allowance of a mail server": {
			func(f *fixture) {
				f.countOnPeer(allowance.Update{Misses: 400, Traits: allowance.VerifiedName})
				f.wait(day) // the allowance grows back
				misses(f, 2)
			},
			"its score of 20 is below the threshold of 100 (2 unknown recipients, 0 messages accepted, in 0 s). " +
				"Also, it has not used up its allowance of unknown recipients$",
		},
		"many misses on a peer": {exceedOnPeer, "it has exceeded its allowance, but only a new unknown recipient"},
		"allowance grown back": {
			func(f *fixture) {
				f.countOnPeer(allowance.Update{Misses: 1100, Traits: allowance.VerifiedName})
				f.wait(day)
			},
			"it has no points on this node, and too few unknown recipients",
		},
		"name unknown": {
			func(f *fixture) { exceedOnPeer(f); f.logEvent(maillog.UnknownRecipient, client) },
			"it has exceeded its allowance of unknown recipients. Its reverse DNS has yet",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.history(f)
			f.wantReason(single.String(), tt.want)
		})
	}
}

func TestNetworkDoesNotGetTheReasonOfItsFirstAddress(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.UnknownRecipient, "198.18.0.0")
	f.wantReason("198.18.0.0/24", "no block covers the whole network")

	f.addBlockBy("mx1", block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Dictionary})
	f.expireAfter(2 * day)
	f.wantReason("198.18.0.0/24", "its block expired")
	f.wantReason("198.18.0.9/32", "its block expired")
	f.wantReason("198.18.0.0/16", "no block covers")
	f.wantReason("198.18.1.9/32", "")
}

func TestUnblockedClientIsNotToldOfAnExpiry(t *testing.T) {
	f := newFixture(t)
	f.attack(client)
	f.unblock(prefix(client+"/32"), time.Hour)
	f.expireAfter(4 * day)
	f.wantReason(client+"/32", "")
}
