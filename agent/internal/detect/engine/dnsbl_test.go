package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const mtaDNSBL = "bl.example"

// confirmListing submits a confirmed rejection by the MTA's DNSBL.
func (f *fixture) confirmListing(from string) Effects {
	f.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(mtaDNSBL)}, f.now)
	return f.step(RejectedClient{Source: addr(from), List: mtaDNSBL})
}

// logRejection submits a DNSBL rejection of the client, with the other fields of event.
func (f *fixture) logRejection(event maillog.Event) Effects {
	event.Kind = maillog.DNSBLReject
	event.Source = addr(client)
	event.Time = f.now
	event.Count = 1

	return f.step(Event{&event})
}

var (
	smtpdRejection = maillog.Event{DNSBLZone: []byte(mtaDNSBL)}
	postscreenRank = maillog.Event{FromPostscreen: true}
)

func (f *fixture) wantBlockLeft(a string, want time.Duration) {
	f.t.Helper()
	decision := f.opts.Table.Decide(singleAddress(addr(a)), f.now)
	if got := decision.Until.Sub(f.now); got != want {
		f.t.Errorf("%s is blocked for another %v, want %v", a, got, want)
	}
}

// newListedFixture returns a fixture whose client has a DNSBL block, and has one connection in its first trial.
func newListedFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.confirmListing(client)

	f.wait(3 * time.Hour)
	if f.connect(client, 1) != 1 {
		t.Fatal("the listed client gets no trial after three hours, want one")
	}
	return f
}

func TestDNSBLBlockDuration(t *testing.T) {
	for name, tt := range map[string]struct {
		edit func(*config.Config)
		want time.Duration
	}{
		"default":         {func(*config.Config) {}, 3 * day},
		"block.for":       {func(c *config.Config) { c.Block.Duration = time.Hour }, time.Hour},
		"probation off":   {func(c *config.Config) { c.Block.Probation = config.ProbationOff }, 3 * time.Hour},
		"probation known": {func(c *config.Config) { c.Block.Probation = config.ProbationKnown }, 3 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			cfg := config.Default()
			tt.edit(cfg)
			f.opts.Scoring = cfg.Scoring
			f.opts.GivesTrials = cfg.GivesTrials()

			for range 3 { // it never doubles
				f.confirmListing(client)
				f.wantBlockLeft(client, tt.want)
				f.wait(tt.want)
			}
		})
	}
}

func TestDNSBLBlockOfIPv6NetworkLastsThreeHours(t *testing.T) {
	f := newFixture(t)
	for _, a := range []string{"2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::4"} {
		f.confirmListing(a)
	}
	f.wantBlockLeft("2001:db8::1", 3*day)
	f.wantBlockLeft("2001:db8::25", 3*time.Hour)
}

func TestListedClientGetsATrialEveryThreeHours(t *testing.T) {
	for name, rejection := range map[string]maillog.Event{"smtpd": smtpdRejection, "postscreen": postscreenRank} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.confirmListing(client)

			for trial := 1; trial <= 30; trial++ {
				f.wantPause(3 * time.Hour)
				f.wait(3*time.Hour - time.Second)
				f.wantAdmitted(client, 0)
				f.wait(time.Second)
				f.wantAdmitted(client, 2)

				f.wantRevoked(f.logRejection(rejection), 0) // the replies are still to be sent
				f.confirmListing(client)
				f.disconnect()
				f.wantAdmitted(client, 0)
				if got := f.probation(); got.Last.Outcome != trials.Failed || got.Trials != trial {
					t.Fatalf("the status is %+v, want %d failed trials", got.Status, trial)
				}

				const renewingTrial = 23 // the last one before the block would end
				f.wantBlockLeft(client, 3*day-time.Duration(trial%renewingTrial)*3*time.Hour)
				f.restart()
			}
		})
	}
}

func TestListedClientLosesItsConnectionsWithItsBudget(t *testing.T) {
	f := newListedFixture(t)

	f.wantRevoked(f.logRejection(postscreenRank), 0)
	for _, want := range []int{0, 0, 1} {
		f.wantRevoked(f.logRejection(smtpdRejection), want)
	}
	f.wantPause(3 * time.Hour)
}

func TestAcceptedMessageLiftsDNSBLBlock(t *testing.T) {
	for name, before := range map[string]func(*fixture){
		"delisted":             func(*fixture) {},
		"another recipient":    func(f *fixture) { f.logRejection(smtpdRejection) },
		"postscreen only logs": func(f *fixture) { f.logRejection(postscreenRank) },
		"after a restart":      (*fixture).restart,
		"with a block from scoring": func(f *fixture) {
			f.disconnect()
			f.blockForDictionary(4 * day)
			f.wait(15 * time.Minute)
			f.wantAdmitted(client, 2)
		},
		"after greylisting": func(f *fixture) {
			f.log(maillog.Greylisted, client)
			f.disconnect()
			f.wait(time.Hour)
			f.wantAdmitted(client, 2)
		},
		"after rejected bounces": func(f *fixture) {
			for range 5 {
				f.logRejection(maillog.Event{DNSBLZone: []byte("backscatter.example"), AutomatedSender: true})
			}
			f.disconnect()
			f.wantAdmitted(client, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newListedFixture(t)
			before(f)

			f.wantBlocked(client, true)

			f.log(maillog.Delivered, client)
			f.wantBlocked(client, false)
		})
	}
}

func (f *fixture) blockForDictionary(d time.Duration) {
	f.t.Helper()
	f.applyEntry(block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  f.now.Add(d),
	})
}

func TestListingDoesNotCountInALaterBlock(t *testing.T) {
	// The listing ends with accepted mail, after some failed trials.
	f := newListedFixture(t)
	for range 3 {
		f.logRejection(smtpdRejection)
	}

	f.wait(3 * time.Hour)
	f.connect(client, 1)
	f.log(maillog.Delivered, client)
	f.log(maillog.Delivered, client)
	f.wait(day)

	// A later block starts with the shortest pause.
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	f.wantBlockLeft(client, 3*day)
	f.wantPause(15 * time.Minute)
	if !f.probation().IsKnown {
		t.Error("the client is unknown, want it known for its mail since the listing")
	}
}

func TestIgnoredBlocksOfPeersDoNotPreventTrials(t *testing.T) {
	for name, blocked := range map[string]string{"network": "198.18.0.0/24", "suspended peer": client + "/32"} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			trap := block.Entry{
				Origin: "mx2",
				Epoch:  1,
				Seq:    1,
				Stamp:  block.StampAt(f.now),
				Prefix: prefix(blocked),
				Kind:   block.Block,
				Cause:  block.Trap,
				Scope:  block.ScopeMX,
				Until:  f.now.Add(day),
			}
			_, err := f.opts.Table.Merge(trap, f.now)
			f.must(err)
			f.opts.Table.Suspend("mx2", trap.Prefix.IsSingleIP(), f.now)

			f.confirmListing(client)
			f.wait(3 * time.Hour)
			f.wantAdmitted(client, 2)
		})
	}
}
