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
func (x *fixture) confirmListing(from string) Effects {
	x.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(mtaDNSBL)}, x.now)
	return x.step(RejectedClient{Source: addr(from), List: mtaDNSBL})
}

// logRejection submits a DNSBL rejection of the client, with the other fields of event.
func (x *fixture) logRejection(event maillog.Event) Effects {
	event.Kind = maillog.DNSBLReject
	event.Source = addr(client)
	event.Time = x.now
	event.Count = 1
	return x.step(Event{&event})
}

var (
	smtpdRejection = maillog.Event{DNSBLZone: []byte(mtaDNSBL)}
	postscreenRank = maillog.Event{FromPostscreen: true}
)

func (x *fixture) wantBlockLeft(a string, want time.Duration) {
	x.t.Helper()
	if got := x.opts.Table.Decide(singleAddress(addr(a)), x.now).Until.Sub(x.now); got != want {
		x.t.Errorf("%s is blocked for another %v, want %v", a, got, want)
	}
}

// newListedFixture returns a fixture whose client has a DNSBL block, and has one connection in its first trial.
func newListedFixture(t *testing.T) *fixture {
	x := newFixture(t)
	x.confirmListing(client)
	x.wait(3 * time.Hour)
	if x.connect(client, 1) != 1 {
		t.Fatal("the listed client gets no trial after three hours, want one")
	}
	return x
}

func TestDNSBLBlockDuration(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*config.Config)
		want time.Duration
	}{
		"default":         {func(*config.Config) {}, 3 * day},
		"block.for":       {func(c *config.Config) { c.Block.Duration = time.Hour }, time.Hour},
		"probation off":   {func(c *config.Config) { c.Block.Probation = config.ProbationOff }, 3 * time.Hour},
		"probation known": {func(c *config.Config) { c.Block.Probation = config.ProbationKnown }, 3 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			x := newFixture(t)
			cfg := config.Default()
			c.edit(cfg)
			x.opts.Scoring = cfg.Scoring
			x.opts.GivesTrials = cfg.GivesTrials()
			for range 3 { // it never doubles
				x.confirmListing(client)
				x.wantBlockLeft(client, c.want)
				x.wait(c.want)
			}
		})
	}
}

func TestDNSBLBlockOfIPv6NetworkLastsThreeHours(t *testing.T) {
	x := newFixture(t)
	for _, a := range []string{"2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::4"} {
		x.confirmListing(a)
	}
	x.wantBlockLeft("2001:db8::1", 3*day)
	x.wantBlockLeft("2001:db8::25", 3*time.Hour)
}

func TestListedClientGetsATrialEveryThreeHours(t *testing.T) {
	for name, rejection := range map[string]maillog.Event{"smtpd": smtpdRejection, "postscreen": postscreenRank} {
		t.Run(name, func(t *testing.T) {
			x := newFixture(t)
			x.confirmListing(client)

			for trial := 1; trial <= 30; trial++ {
				x.wantPause(3 * time.Hour)
				x.wait(3*time.Hour - time.Second)
				x.wantAdmitted(client, 0)
				x.wait(time.Second)
				x.wantAdmitted(client, 2)

				x.wantRevoked(x.logRejection(rejection), 0) // the replies are still to be sent
				x.confirmListing(client)
				x.disconnect()
				x.wantAdmitted(client, 0)
				if got := x.probation(); got.Last.Outcome != trials.Failed || got.Trials != trial {
					t.Fatalf("the status is %+v, want %d failed trials", got.Status, trial)
				}

				const renewingTrial = 23 // the last one before the block would end
				x.wantBlockLeft(client, 3*day-time.Duration(trial%renewingTrial)*3*time.Hour)
				x.restart()
			}
		})
	}
}

func TestListedClientLosesItsConnectionsWithItsBudget(t *testing.T) {
	x := newListedFixture(t)
	x.wantRevoked(x.logRejection(postscreenRank), 0)
	for _, want := range []int{0, 0, 1} {
		x.wantRevoked(x.logRejection(smtpdRejection), want)
	}
	x.wantPause(3 * time.Hour)
}

func TestAcceptedMessageLiftsDNSBLBlock(t *testing.T) {
	for name, before := range map[string]func(*fixture){
		"delisted":             func(*fixture) {},
		"another recipient":    func(x *fixture) { x.logRejection(smtpdRejection) },
		"postscreen only logs": func(x *fixture) { x.logRejection(postscreenRank) },
		"after a restart":      (*fixture).restart,
		"with a block from scoring": func(x *fixture) {
			x.disconnect()
			x.blockForDictionary(4 * day)
			x.wait(15 * time.Minute)
			x.wantAdmitted(client, 2)
		},
		"after greylisting": func(x *fixture) {
			x.log(maillog.Greylisted, client)
			x.disconnect()
			x.wait(time.Hour)
			x.wantAdmitted(client, 2)
		},
		"after rejected bounces": func(x *fixture) {
			for range 5 {
				x.logRejection(maillog.Event{DNSBLZone: []byte("backscatter.example"), AutomatedSender: true})
			}
			x.disconnect()
			x.wantAdmitted(client, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newListedFixture(t)
			before(x)
			x.wantBlocked(client, true)
			x.log(maillog.Delivered, client)
			x.wantBlocked(client, false)
		})
	}
}

func (x *fixture) blockForDictionary(d time.Duration) {
	x.t.Helper()
	entry := block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  x.now.Add(d),
	}
	_, err := x.opts.Table.Apply(entry, x.now)
	x.must(err)
}

func TestListingDoesNotCountInALaterBlock(t *testing.T) {
	x := newListedFixture(t)
	for range 3 {
		x.logRejection(smtpdRejection)
	}
	x.wait(3 * time.Hour)
	x.connect(client, 1)
	x.log(maillog.Delivered, client)
	x.log(maillog.Delivered, client)
	x.wait(day)

	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	x.wantBlockLeft(client, 3*day)
	x.wantPause(15 * time.Minute)
	if !x.probation().IsKnown {
		t.Error("the client is unknown, want it known for its mail since the listing")
	}
}

func TestIgnoredBlocksOfPeersDoNotPreventTrials(t *testing.T) {
	for name, blocked := range map[string]string{"network": "198.18.0.0/24", "suspended peer": client + "/32"} {
		t.Run(name, func(t *testing.T) {
			x := newFixture(t)
			trap := block.Entry{
				Origin: "mx2",
				Epoch:  1,
				Seq:    1,
				Stamp:  block.StampAt(x.now),
				Prefix: prefix(blocked),
				Kind:   block.Block,
				Cause:  block.Trap,
				Scope:  block.ScopeMX,
				Until:  x.now.Add(day),
			}
			_, err := x.opts.Table.Merge(trap, x.now)
			x.must(err)
			x.opts.Table.Suspend("mx2", trap.Prefix.IsSingleIP(), x.now)

			x.confirmListing(client)
			x.wait(3 * time.Hour)
			x.wantAdmitted(client, 2)
		})
	}
}
