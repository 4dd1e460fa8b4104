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
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// This file implements blocks, unblocks and allows while no agent is running. Each change is applied to the in-memory
// block table, which checks it and lets unblocked or allowed clients pass in the kernel. It is then queued in a file as
// an Order, which the agent applies at its next start.
//
// The methods implement control.OfflineAgent. They ignore their first parameter, the name of the caller, and record
// the user that was passed to Open instead.

// Block queues a manual block of p, which takes effect when the agent next starts.
func (a *Agent) Block(_ string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	return a.queueBlock(a.newOrder(Block, reason, p), d, forever)
}

// BlockMX is like Block, for a block of the MX ports.
func (a *Agent) BlockMX(_ string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	order := a.newOrder(Block, reason, p)
	order.Scope = block.ScopeMX
	return a.queueBlock(order, d, forever)
}

func (a *Agent) queueBlock(order *Order, d time.Duration, forever bool) (block.Result, error) {
	if !forever {
		order.Until = order.Time.Add(cmp.Or(d, defaultBlockDuration))
	}
	return firstResult(a.applyAndSave(order))
}

// Unblock lifts the blocks of the given prefixes in the kernel at once, and queues the change for the agent's next
// start.
func (a *Agent) Unblock(_ string, list []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error) {
	order := a.newOrder(Unblock, reason, list...)
	order.Until = order.Time.Add(hold)
	return a.applyAndSave(order)
}

// UnblockAll lifts all blocks that match q, except those from feeds, and returns their number. If countOnly is true,
// it only counts them.
func (a *Agent) UnblockAll(_ string, q block.Query, hold time.Duration, reason string, countOnly bool) (int, error) {
	list := a.wholeTable().Prefixes(q, a.now())
	if countOnly || len(list) == 0 {
		return len(list), nil
	}

	results, err := a.Unblock("", list, hold, reason)
	for _, result := range results {
		if err == nil && result.Unenforced != "" {
			return len(list), hint.New("to stop dropping packets now, run `mxshieldctl off`",
				"the eBPF filter may still drop %s: %s", control.ShortPrefix(result.Entry.Prefix), result.Unenforced)
		}
	}
	return len(list), err
}

// Allow lets packets from p pass in the kernel at once, and queues the allow for the agent's next start.
func (a *Agent) Allow(_ string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	order := a.newOrder(Allow, reason, p)
	if !forever {
		order.Until = order.Time.Add(d)
	}
	return firstResult(a.applyAndSave(order))
}

// Disallow queues the removal of the manual allow for p, which the agent applies at its next start.
func (a *Agent) Disallow(_ string, p netip.Prefix) (block.Result, error) {
	if !a.tableFor(p).Allowed(p, a.now()) {
		return block.Result{}, &control.Error{
			Status: http.StatusNotFound,
			Text:   fmt.Sprintf("%s has no manual allowlist entry in the state file; nothing was removed", p),
			Hint:   "give the entry exactly as it was added; if it is in the config, remove it there",
		}
	}

	order := a.newOrder(Disallow, "", p)
	return firstResult(a.applyAndSave(order))
}

func (a *Agent) newOrder(do Action, reason string, list ...netip.Prefix) *Order {
	return &Order{Time: a.now().UTC(), Who: a.user, Do: do, Prefixes: list, Reason: reason}
}

// applyAndSave applies a manual change to the in-memory block table and, where possible, to the kernel. It then queues
// the change for the agent's next start, without the prefixes that the table has rejected.
func (a *Agent) applyAndSave(order *Order) (results []block.Result, err error) {
	table := a.tableForChange(order.Prefixes, order.Do == Block)

	var errs []error
	var accepted []netip.Prefix
	for _, p := range order.Prefixes {
		result, err := order.applyTo(table, p)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		results = append(results, result)
		accepted = append(accepted, p)
	}

	order.Prefixes = accepted
	if len(accepted) > 0 {
		errs = append(errs, a.queue([]Order{*order}))
	}
	return results, errors.Join(errs...)
}

// handoverTimeout is how long a change waits for an agent that is running but may be hung.
var handoverTimeout = 3 * time.Second

// queue saves changes for the agent. An agent that starts later applies them before it writes to the BPF maps.
//
// An agent may also have started while this command was running. It may then have rewritten the maps without these
// changes. So if an agent holds the maps, queue waits until it has applied the changes, or until handoverTimeout.
func (a *Agent) queue(orders []Order) error {
	if err := saveOrders(a.stateDir, orders); err != nil {
		return err
	}

	deadline := time.Now().Add(handoverTimeout)
	for errors.Is(bpf.InUse(a.pins), bpf.ErrInUse) && a.PendingChanges() > 0 && time.Now().Before(deadline) {
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

// Orders handles a bulk request of blocks, unblocks and allows. It applies them as far as is possible without an agent,
// and queues them in a single file for the agent's next start.
func (a *Agent) Orders(_ string, list []control.Order) (summary control.OrderSummary, _ error) {
	if slices.ContainsFunc(list, func(order control.Order) bool { return order.SkipKnown }) {
		return summary, hint.New("start the agent first: `systemctl start mxshield-agent`",
			"nothing was blocked: --skip-known requires a running agent")
	}
	// Without an agent, blocks cannot be checked for clients with mail credit, which accepted mail earns.
	addsBlocks := slices.ContainsFunc(list, func(order control.Order) bool { return order.Kind == block.Block })
	summary.Unchecked = addsBlocks

	var prefixes []netip.Prefix
	for i := range list {
		if list[i].Name == "" {
			prefixes = append(prefixes, list[i].Prefix.Masked())
		}
	}
	table := a.tableForChange(prefixes, addsBlocks)

	now := a.now().UTC()
	var orders []Order
	for i := range list {
		requested := &list[i]
		if requested.Name != "" {
			summary.AddFailure(requested, hint.New("start the agent, and import the file again",
				"%.260s: DNS-based allowlist entries require a running agent", requested.Name))
			continue
		}

		entry := requested.Entry(now, defaultBlockDuration)
		order := Order{
			Time:     now,
			Who:      a.user,
			Do:       actionForKind(requested.Kind),
			Prefixes: []netip.Prefix{requested.Prefix.Masked()},
			Until:    entry.Until.UTC(),
			Reason:   requested.Reason,
			Scope:    requested.Scope,
			Imported: requested.Imported,
			Original: originalOf(&entry),
		}
		if order.Do != Unblock && isExpired(order.Until, now) { // for an unblock, Until only ends the grace period
			summary.Ended++ // already expired
			continue
		}

		result, err := order.applyTo(table, requested.Prefix)
		if err != nil {
			summary.AddFailure(requested, err)
			continue
		}
		summary.AddResult(&result)

		// Consecutive prefixes that get the same change share one order, which keeps the file small.
		if last := len(orders) - 1; last >= 0 && orders[last].isSameChange(&order) {
			orders[last].Prefixes = append(orders[last].Prefixes, order.Prefixes...)
		} else {
			orders = append(orders, order)
		}
	}

	if len(orders) == 0 {
		return summary, nil
	}
	return summary, a.queue(orders)
}

// originalOf returns the fields that e has from an export.
func originalOf(e *block.Entry) Original {
	original := Original{By: e.By, Since: e.Since}
	if e.Cause != block.NoCause {
		original.Cause = e.Cause
		original.Stamp = e.Stamp
		original.Hits = e.Hits
		original.List = e.List
		original.Summary = []byte(e.Grounds)
	}
	return original
}

// isSameChange reports whether two orders of one command differ only in their prefixes.
func (o *Order) isSameChange(other *Order) bool {
	isSameEntry := o.Do == other.Do && o.Scope == other.Scope && o.Until.Equal(other.Until)
	isSameOriginal := o.Imported == other.Imported && o.By == other.By && o.Since.Equal(other.Since)
	areManual := !o.IsAutomatic() && !other.IsAutomatic()
	return isSameEntry && o.Reason == other.Reason && isSameOriginal && areManual
}

// actionForKind is the inverse of kindByAction. It returns "" for a kind that cannot be queued.
func actionForKind(k block.Kind) Action {
	for do, kind := range kindByAction {
		if kind == k {
			return do
		}
	}
	return ""
}

// firstResult converts the results of applyAndSave for a change of one prefix.
func firstResult(list []block.Result, err error) (block.Result, error) {
	if len(list) == 0 {
		return block.Result{}, err
	}
	return list[0], err
}
