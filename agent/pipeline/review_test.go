package pipeline_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// A blockRecorder keeps the last block that it is notified of.
type blockRecorder struct {
	pipeline.Observer
	last *engine.Decision
}

func (r *blockRecorder) OnBlock(decision *engine.Decision, _ time.Time) { r.last = new(*decision) }

func TestClientWithMailInTrialIsShownForReview(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.attack(clientIP)
		wantEqual(t, "the blocks to review before the trial", s.Server.Status().Accepted, 0)

		s.retryUntilTrialIsDue()
		s.attempt(50000, true)
		s.process(logText(0, connected, messageReceived, messageQueued))
		checkBlocked(t, s.Agent, "after the trial", clientIP, false)
		s.restart()

		// The client is blocked again.
		blocks := &blockRecorder{Observer: &s.observer}
		s.Driver.SetObserver(blocks)
		advance(8 * 24 * time.Hour)
		s.attack(clientIP)
		if blocks.last == nil || !blocks.last.MayBeLegitimate {
			t.Errorf("the next block is %+v, want one that raises the alert", blocks.last)
		}
		entries := s.Server.List(block.Query{}).Entries
		if len(entries) != 1 || entries[0].Activity == nil || entries[0].Activity.Accepted != 1 {
			t.Errorf("the blocks are %+v, want one with an accepted message", entries)
		}

		wantEqual(t, "IsKnown", s.History.Activity(clientAddr, time.Now()).IsKnown(), false)
		wantEqual(t, "NeedsReview after 40 days", s.History.NeedsReview(clientAddr, time.Now().AddDate(0, 0, 32)), false)
	})
}

func TestUseOfAllowlistEntryInsideIPv6SourceIsCounted(t *testing.T) {
	const client = "2a01:4f8:1:2::25"
	allowed := netip.MustParsePrefix(client + "/128")
	source := netip.MustParsePrefix("2a01:4f8:1:2::/64")

	for name, tt := range map[string]struct {
		use  func(*simulation)
		want uint64
	}{
		"an attack":         {func(s *simulation) { s.attack(client) }, 1},
		"one mistake":       {func(s *simulation) { s.ProcessDictionaryAttack(client, 1) }, 0},
		"a block of a peer": {func(s *simulation) { s.receive(newBlock(source, block.Dictionary)) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				entry := block.Entry{Prefix: allowed, Kind: block.Allow, Cause: block.Manual, Scope: block.ScopeAll}
				s.apply(entry)

				tt.use(s)

				rows := []control.Listed{{Listed: block.Listed{Entry: entry}}}
				s.AllowlistRegistry.Annotate(rows)
				wantEqual(t, "the uses", rows[0].Used, tt.want)
			}, asMember(t, "mx1"))
		})
	}
}
