package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file connects package parole with the table, the scores and the other members.

// ByGoodMail is what the history says of a block that good mail has ended.
const ByGoodMail = "a known sender, whose mail was accepted on parole"

// NewParole creates the part in which known senders prove that their block is a mistake. flooded reports whether strangers wait.
func (d *Pipeline) NewParole(flooded func() bool) *probation.Tracker {
	if d.Shield == nil {
		return nil // a dry run
	}
	p := probation.New(probation.Options{
		Kernel: d.Shield, Log: d.Log, Flooded: flooded, Prove: d.provenLocked, End: d.Ports.Blocked,
		Days: func(a netip.Addr, now time.Time) int { return d.Known.EarlierDays(a, d.Steady(now)) },
		Blocked: func(source netip.Prefix, now time.Time) (*block.Entry, bool) {
			x := d.Table.Decide(source, now)
			return x.By, x.Drop && x.By != nil && !d.Table.OverlapsManual(source, now) && (x.By.Origin == d.Node || d.refuses())
		},
		Blocks: func(a netip.Addr, now time.Time) (n int) {
			d.Locked(func() {
				if acc, ok := d.Scorer.Lookup(a, now); ok {
					n = acc.Repeat
				}
			})
			return n
		},
	})
	for from := uint32(0); ; {
		list, next := d.Table.Entries(from, 10_000)
		for i := range list {
			p.Consider(&list[i], time.Now())
		}
		if from = next; len(list) == 0 || next == 0 {
			return p
		}
	}
}

// refuses reports whether this host tells good recipients from others. A backup MX that accepts everything must not end the blocks of other hosts.
func (d *Pipeline) refuses() (yes bool) {
	d.Locked(func() {
		for _, kinds := range d.Events {
			yes = yes || kinds[maillog.UnknownRecipient] > 0
		}
	})
	return yes
}

// provenLocked ends the block of a known sender, here and on the other hosts. Half of his points stay, and no hold keeps him from being blocked again.
func (d *Pipeline) provenLocked(source netip.Prefix, now time.Time) {
	x := d.Table.Decide(source, now)
	if x.By == nil {
		return
	}
	r, err := d.Table.Apply(block.Entry{Prefix: source, Kind: block.Clear, Cause: x.By.Cause, Hits: 1, Until: now, Reason: ByGoodMail}, now)
	if err != nil {
		d.Log.Warn("a known sender has proven himself, and stays blocked", "source", source, "error", err)
		return
	}
	d.Scorer.Halve(source, now)
	d.Keeper.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "unblock", Prefix: source, Detail: ByGoodMail})
	d.Keeper.WriteFirst(r.Entry)
	d.Cluster.PublishSoon()
	d.Log.Info("unblocked", "prefix", source, "because", ByGoodMail)
}
