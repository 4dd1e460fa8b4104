package api

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/offline"
)

const ordersEvery = 5 * time.Second // how often new ones are looked for

// OfflineOrders applies the commands that were given while no agent answered. It checks for them at the start, before
// the BPF maps are filled, and periodically, because an agent may hang and recover.
type OfflineOrders struct {
	editor   *Editor
	dir      string
	log      *slog.Logger
	warnings *health.Warnings
	done     map[string]bool // files of orders that are in force but could not be stored or removed
}

// NewOfflineOrders returns an OfflineOrders for the files in dir.
func NewOfflineOrders(editor *Editor, dir string, warnings *health.Warnings, log *slog.Logger) *OfflineOrders {
	return &OfflineOrders{editor: editor, dir: dir, log: log, warnings: warnings, done: map[string]bool{}}
}

// Run looks for new orders until ctx ends.
func (o *OfflineOrders) Run(ctx context.Context) {
	task.Every(ctx, ordersEvery, func(time.Time) { o.CarryOut() })
}

// CarryOut carries out all orders that wait. If one cannot be carried out, it warns and continues with the next.
func (o *OfflineOrders) CarryOut() {
	list, err := offline.Orders(o.dir)
	if err != nil {
		o.warnings.Warn("orders", "orders that were given without an agent cannot be read", err)
		return
	}
	o.warnings.Clear("orders")
	for _, w := range list {
		if o.done[w.Path] {
			continue
		}
		if w.Err != nil {
			o.setAside(&w)
			continue
		}
		if err := o.Follow(w.Orders...); err != nil {
			o.done[w.Path] = true // the next agent carries it out again
			o.warnings.Warn("order "+w.Path, "an order that was given without an agent could not be written to the state file", err)
			continue
		}
		if err := w.Forget(); err != nil && !errors.Is(err, fs.ErrNotExist) {
			o.done[w.Path] = true
			o.warnings.Warn("order "+w.Path, "an order that was given without an agent is carried out and cannot be removed", err)
		}
	}
}

func (o *OfflineOrders) setAside(w *offline.Waiting) {
	aside, err := w.SetAside()
	if err != nil {
		o.done[w.Path], aside = true, w.Path
	}
	o.warnings.Warn("order "+w.Path, "an order that was given without an agent cannot be read: give it again; the file is "+aside, w.Err)
}

// maxOrdersTold is how many orders of a file are logged one by one, because there may be 200,000.
const maxOrdersTold = 10

// Follow carries out orders as if the agent had got them when they were given. It returns an error if they are in force but may
// be lost at a restart.
func (o *OfflineOrders) Follow(orders ...offline.Order) error {
	var entries []block.Entry
	var cleared []netip.Prefix
	refused := 0
	for i := range orders {
		order := &orders[i]
		for _, p := range order.Prefixes {
			e, err := o.enter(order, p)
			if err == nil {
				if e.Kind == block.Clear {
					cleared = append(cleared, p)
				}
				if entries = append(entries, e); len(entries) <= maxOrdersTold {
					o.log.Info("by hand, while no agent answered", "action", order.Do, "who", order.Who, "prefix", p, "detail", order.Reason)
				}
			} else if refused++; refused <= maxOrdersTold {
				what := fmt.Sprintf("%s %s, which %s ordered without an agent at %s, is not carried out", order.Do, control.ShortPrefix(p), order.Who, control.LocalTime(order.Time))
				o.warnings.Warn("order "+what, what, err)
			}
		}
	}
	if len(entries) > maxOrdersTold || refused > maxOrdersTold {
		o.log.Info("a list by hand, while no agent answered", "orders", len(entries), "refused", refused)
	}
	if len(entries) == 0 {
		return nil
	}
	return o.editor.finish(cleared, entries)
}

func (o *OfflineOrders) enter(order *offline.Order, p netip.Prefix) (block.Entry, error) {
	if newer := newerByHand(o.editor.o.Table.About(p), p, order.Time); newer != nil {
		return *newer, fmt.Errorf("somebody said %q of it later, at %s", newer.Kind, control.LocalTime(newer.Since))
	}
	e := order.Entry(p)
	if ended := !e.Until.IsZero() && !e.Until.After(time.Now()); ended && order.Do != offline.Unblock {
		return e, fmt.Errorf("it ended at %s", control.LocalTime(e.Until))
	}
	r, err := o.editor.enter(order.Who, e, order.Time)
	if err != nil {
		return e, err
	}
	return r.Entry, nil
}

// newerByHand returns an order about exactly this prefix that a person gave after a time, or nil. It does not compare stamps,
// because they may be ahead of the clock.
func newerByHand(about []block.Entry, p netip.Prefix, at time.Time) *block.Entry {
	for i := range about {
		if e := &about[i]; e.Prefix == p && !e.Automatic() && e.Since.After(at) {
			return e
		}
	}
	return nil
}
