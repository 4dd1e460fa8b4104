package offline

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// This file leaves the agent what people change.

// Block answers block.
func (a *Agent) Block(_ string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	o := a.order(Block, reason, p)
	if !forever {
		o.Until = o.Time.Add(cmp.Or(d, blockFor))
	}
	return one(a.give(o))
}

// Unblock answers unblock.
func (a *Agent) Unblock(_ string, list []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error) {
	o := a.order(Unblock, reason, list...)
	o.Until = o.Time.Add(hold)
	return a.give(o)
}

// UnblockAll answers unblock for all blocks of a kind, but for those that feeds make.
func (a *Agent) UnblockAll(_ string, q block.Query, hold time.Duration, reason string, count bool) (int, error) {
	list := a.table.Prefixes(q, a.now())
	if count || len(list) == 0 {
		return len(list), nil
	}
	_, err := a.Unblock("", list, hold, reason)
	return len(list), err
}

// Allow answers allow add.
func (a *Agent) Allow(_ string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	o := a.order(Allow, reason, p)
	if !forever {
		o.Until = o.Time.Add(d)
	}
	return one(a.give(o))
}

// Disallow answers allow remove.
func (a *Agent) Disallow(_ string, p netip.Prefix) (block.Result, error) {
	if a.table.Allowed(p, a.now()) {
		return one(a.give(a.order(Disallow, "", p)))
	}
	return block.Result{}, &control.Error{
		Status: http.StatusNotFound, Text: fmt.Sprintf("%s was not allowed by hand when the agent last saved, so there is nothing to remove", p),
		Hint: "an allow of the config is removed there; the prefix must be the same",
	}
}

func (a *Agent) order(do Do, reason string, list ...netip.Prefix) *Order {
	return &Order{Time: a.now().UTC(), Who: a.who, Do: do, Prefixes: list, Reason: reason}
}

// give does what can be done without an agent, and leaves it the order.
func (a *Agent) give(o *Order) (results []block.Result, err error) {
	var errs []error
	var done []netip.Prefix
	for _, p := range o.Prefixes {
		r, err := a.table.Apply(o.Entry(p), o.Time)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		results, done = append(results, r), append(done, p)
	}
	if o.Prefixes = done; len(done) > 0 {
		errs = append(errs, save(a.dir, []Order{*o}))
	}
	return results, errors.Join(errs...)
}

// maxWhy is how many refused orders are explained.
const maxWhy = 100

// Orders does for a list what can be done without an agent, and leaves the agent one file.
func (a *Agent) Orders(_ string, list []control.Order) (sum control.Ordered, _ error) {
	if slices.ContainsFunc(list, func(o control.Order) bool { return o.SkipKnown }) {
		return sum, hint.New("start it first: systemctl start mxshield-agent", "nothing was blocked: only a running agent knows which senders to skip")
	}
	sum.Unchecked = slices.ContainsFunc(list, func(o control.Order) bool { return o.Kind == block.Block })
	now := a.now().UTC()
	var orders []Order
	for i := range list {
		from := &list[i]
		o := Order{Time: now, Who: a.who, Do: doing(from.Kind), Prefixes: []netip.Prefix{from.Prefix.Masked()}, Until: from.End(now, blockFor).UTC(), Reason: from.Reason, Scope: from.Scope}
		if o.Do != Unblock && over(o.Until, now) {
			sum.Ended++
			continue
		}
		r, err := a.table.Apply(o.Entry(from.Prefix), now)
		if err != nil {
			if sum.Refused++; len(sum.Why) < maxWhy {
				sum.Why = append(sum.Why, control.Refusal{Prefix: from.Prefix, Error: err.Error(), Hint: hint.Of(err)})
			}
			continue
		}
		sum.Done++
		sum.Cancelled += r.CancelledTotal
		if n := len(orders) - 1; n >= 0 && orders[n].Do == o.Do && orders[n].Until.Equal(o.Until) && orders[n].Reason == o.Reason && orders[n].Scope == o.Scope {
			orders[n].Prefixes = append(orders[n].Prefixes, o.Prefixes...)
		} else {
			orders = append(orders, o)
		}
	}
	if len(orders) == 0 {
		return sum, nil
	}
	return sum, save(a.dir, orders)
}

func doing(k block.Kind) Do {
	for do, kind := range kinds {
		if kind == k {
			return do
		}
	}
	return ""
}

func one(list []block.Result, err error) (block.Result, error) {
	if len(list) == 0 {
		return block.Result{}, err
	}
	return list[0], err
}
