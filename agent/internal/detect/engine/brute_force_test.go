package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// The block is in the table without having been an input, as after a restart.
func TestExemptionFromPeerBlockForGuessedAccount(t *testing.T) {
	for _, tt := range []struct {
		name          string
		duration      time.Duration
		isBlockedHere bool
		wantRules     int
	}{
		{name: "only block", duration: time.Hour, wantRules: 1},
		{name: "continues a longer block", duration: 3 * day},
		{name: "blocked here too", duration: time.Hour, isBlockedHere: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.opts.Clustered = true
			f.step(Event{&maillog.Event{
				Kind:   maillog.AuthSuccess,
				Source: addr(client).Next(),
				Time:   f.now,
				Count:  1,
				Login:  []byte("anna"),
			}})
			if tt.isBlockedHere {
				f.attack(client)
			}

			summary := score.Summary{BruteForceSources: 100}
			_, err := f.opts.Table.Merge(block.Entry{
				Origin:  "mx2",
				Prefix:  prefix(client + "/32"),
				Kind:    block.Block,
				Cause:   block.AuthBrute,
				Scope:   block.ScopeAll,
				Since:   f.now,
				Until:   f.now.Add(tt.duration),
				Stamp:   block.StampAt(f.now),
				Epoch:   1,
				Seq:     1,
				Grounds: summary.Encode(),
			}, f.now)
			f.must(err)

			if rules := f.Exemptions(f.now); len(rules) != tt.wantRules {
				t.Errorf("exemptions = %v, want %d", rules, tt.wantRules)
			}

			// The exemption is only from the peer's block.
			f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))
			f.logEvents(maillog.AuthFailure, 30)
			f.wantBlocked(client)
		})
	}
}
