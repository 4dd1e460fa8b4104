package pipeline_test

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
)

// A reaction is what the rest of the agent notices of an input.
type reaction struct {
	Logged      []string // log messages
	Notified    []string // methods of the Observer
	Audited     []string // actions in the audit log of clientIP
	Signals     []string // fields of DriverOptions
	IsSavedSoon bool     // the state file is written before the next periodic commit
}

var logMessage = regexp.MustCompile(`msg="([^";]*)`)

// reactionTo calls f just after a periodic commit, and returns what it has caused.
func (s *simulation) reactionTo(f func()) (r reaction) {
	committed := wake.New()
	s.State.RegisterMany(func(func(string, []byte)) { committed.Notify() })
	stop := agenttest.Go(s.t, s.State.Run)
	defer stop()
	<-committed // an earlier input may have requested this one
	<-committed
	synctest.Wait()

	s.takeSignals()
	s.observer.calls = nil
	logStart := len(s.log.String())
	auditStart := len(s.audit())
	f()

	for _, match := range logMessage.FindAllStringSubmatch(s.log.String()[logStart:], -1) {
		r.Logged = append(r.Logged, match[1])
	}
	for _, record := range s.audit()[auditStart:] {
		r.Audited = append(r.Audited, record.Action)
	}
	r.Notified = s.observer.calls
	r.Signals = s.takeSignals()

	advance(2 * time.Second)
	r.IsSavedSoon = len(committed) > 0
	return r
}

func (s *simulation) takeSignals() (names []string) {
	o := s.Driver.Options()
	for name, signal := range map[string]wake.Signal{
		"AwaitsPeers": o.AwaitsPeers, "NewEntries": o.NewEntries, "RulesChanged": o.RulesChanged,
	} {
		if len(signal) > 0 {
			<-signal
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// audit returns the audit records of clientIP, oldest first.
func (s *simulation) audit() []store.Audit {
	records, err := s.State.History(clientPrefix, 100)
	must(s.t, err)
	slices.Reverse(records)
	return records
}

func TestBlockIsRecordedAndAnnounced(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		wantEqual(t, "the reaction to an attack", s.reactionTo(func() { s.attack(clientIP) }), reaction{
			Logged:      []string{"client blocked"},
			Notified:    []string{"OnBlock"},
			Audited:     []string{"block"},
			Signals:     []string{"NewEntries"},
			IsSavedSoon: true,
		})

		status, _ := s.status()
		wantEqual(t, "the blocks by cause", status.Made, map[string]uint64{"dictionary": 1})
		logtest.WantContains(t, "the stored evidence", string(s.State.Evidence(clientPrefix)), "NOQUEUE: reject")
	})
}

// The SYN may be spoofed.
func TestBlockOfListedSYNLeavesNoRecord(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		got := s.reactionTo(func() { s.Driver.Decide(engine.ListedSYN{Client: clientAddr, TTL: time.Hour}) })
		wantEqual(t, "the reaction to a listed SYN", got, reaction{})
		checkBlocked(t, s.Agent, "after a listed SYN", clientIP, true)
	})
}

// A fullMap is a block.Sink without free space.
type fullMap struct{}

func (fullMap) Set(netip.Prefix, uint8, time.Time) error { return syscall.ENOSPC }
func (fullMap) Remove(netip.Prefix) error                { return nil }

func TestUnenforcedBlocksAreLoggedOnce(t *testing.T) {
	simulate(t, func(_ *testing.T, s *simulation) {
		s.attack(clientIP)
		s.attack(otherIP)
		s.wantLogged("cannot write block to the BPF map", 1)
	}, func(o *wiring.Options) { o.Sink = fullMap{} })
}

func TestBlockThatTableRejectsIsOnlyLogged(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		withoutScope := score.Verdict{Prefix: clientPrefix, Source: clientPrefix, Until: time.Now().Add(oneDay)}
		got := s.reactionTo(func() {
			s.Driver.Submit(engine.SavedVerdicts{{Verdict: &withoutScope, Client: clientAddr}})
		})
		wantEqual(t, "the reaction to an invalid verdict", got, reaction{Logged: []string{"cannot block client"}})
	})
}

func TestExemptionIsRecordedOnce(t *testing.T) {
	for _, tt := range []struct{ name, entry, wantDetail string }{
		{"address", clientPrefix.String(), "; exempt: "},
		{"domain", partnerRule, "; allowlisted by " + partnerRule},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				if tt.entry == partnerRule {
					s.dns.setPartner(clientIP)
					names := s.Resolver.FCrDNS(t.Context(), clientAddr)
					s.DNSAllowlist.ObserveNames(clientAddr, &names)
				} else {
					s.apply(block.Entry{Prefix: clientPrefix, Kind: block.Allow})
				}

				wantEqual(t, "the reaction to an attack", s.reactionTo(func() { s.attack(clientIP) }), reaction{
					Logged:   []string{"client not blocked"},
					Notified: []string{"OnExempt"},
					Audited:  []string{"spare"},
				})
				logtest.WantContains(t, "the audit log", fmt.Sprint(s.audit()), tt.wantDetail)
				wantEqual(t, "the uses of the entry", s.AllowlistRegistry.Get(tt.entry).Used, 1)
			}, agenttest.Allow(partnerRule))
		})
	}
}

func TestOverriddenPeerBlockCountsAsUseOfAllowlist(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.apply(block.Entry{Prefix: clientPrefix, Kind: block.Allow})
		s.receive(newBlock(clientPrefix, block.Dictionary))
		wantEqual(t, "the uses of the entry", s.AllowlistRegistry.Get(clientPrefix.String()).Used, 1)
	})
}

// attempt reports a SYN of clientIP. isOpen means that the filter has let it pass.
func (s *simulation) attempt(sourcePort uint16, isOpen bool) {
	peer := netip.AddrPortFrom(clientAddr, sourcePort)
	connection := trials.Connection{Peer: peer, Port: 25, Service: maillog.ServiceMX}
	s.Driver.Submit(engine.Attempt{Connection: connection, IsOpen: isOpen, HasServerName: true})
}

// retryUntilTrialIsDue lets clientIP retry like a mail server, until it is offered a trial.
func (s *simulation) retryUntilTrialIsDue() {
	s.t.Helper()
	for i := range uint16(100) {
		s.attempt(40000+i, false)
		if s.Engine.IsTrialDue(clientAddr, time.Now()) {
			return
		}
		advance(10 * time.Minute)
	}
	s.t.Fatal("the client gets no trial, want one")
}

func TestStartOfTrialIsSaved(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.attack(clientIP)
		s.retryUntilTrialIsDue()
		got := s.reactionTo(func() { s.attempt(50000, true) })
		wantEqual(t, "the reaction to the attempt", got, reaction{Logged: []string{"trial started"}, IsSavedSoon: true})

		before, _ := s.Engine.ProbationOf(clientAddr, time.Now())
		s.restart()
		after, _ := s.Engine.ProbationOf(clientAddr, time.Now())
		wantEqual(t, "the next trial after a restart", after.NextMailTrial(), before.NextMailTrial())
	})
}

// This host may be a backup MX that accepts mail for any name, so only the delivery passes the trial.
func TestDeliveryInTrialLiftsPeerBlock(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.receive(newBlock(clientPrefix, block.Dictionary))
		s.retryUntilTrialIsDue()
		s.attempt(50000, true)
		s.process(logText(0, connected, messageReceived, messageQueued))
		checkBlocked(t, s.Agent, "before the delivery", clientIP, true)

		got := s.reactionTo(func() { s.process(logText(0, messageStored, "postfix/qmgr[8]: 4AB001: removed")) })
		wantEqual(t, "the reaction to the delivery", got, reaction{
			Logged:      []string{"client unblocked"},
			Notified:    []string{"OnLift"},
			Audited:     []string{"unblock"},
			Signals:     []string{"NewEntries"},
			IsSavedSoon: true,
		})
		checkBlocked(t, s.Agent, "after the delivery", clientIP, false)
	}, asMember(t, "mx1"))
}

func TestObserverIsNotifiedOfUnblocks(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Driver.Submit(engine.Unblocked{clientPrefix})
		s.receive(block.Entry{Prefix: clientPrefix, Kind: block.Clear, Cause: block.Dictionary, Scope: block.ScopeMX})
		wantEqual(t, "the notifications", s.observer.calls, []string{"OnReset", "OnPeerSelfServiceLift"})
	})
}

func TestAttackOnAccountIsReported(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		var log agenttest.MailLog
		log.Login(time.Now(), "anna@example.org", "203.0.113.4")
		log.DistributedBruteForce(time.Now(), "anna@example.org", 100)
		s.ProcessLog(&log)

		s.wantLogged("suspicious login activity", 1)
		logtest.WantContains(t, "the notifications", fmt.Sprint(s.observer.calls), "OnCase")
	})
}

func TestAttackFromExemptClientCausesWarning(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Driver.Submit(engine.OwnAddrs{MX: []netip.Addr{clientAddr}})
		s.attack(clientIP)

		const warning = clientIP + " reached the block threshold but is exempt"
		checkBlocked(t, s.Agent, "as an MX host of this site", clientIP, false)
		s.wantLogged(warning, 1)
		s.wantWarnings(warning)
	})
}
