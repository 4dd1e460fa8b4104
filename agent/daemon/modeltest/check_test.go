package modeltest

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
)

// check compares the agent's filter, commands, counters and alerts with what the reference model predicts.
func (n *node) check() error {
	if n.isDown {
		return nil
	}

	errs := []error{n.checkList(), n.checkCounters(), n.checkAlerts()}
	for _, a := range n.world.probes() {
		errs = append(errs, n.checkAddress(a), n.checkAnswerToPeer(a))
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("on %s: %w", n.model.name, err)
	}
	return nil
}

// checkAddress checks that the filter closes the predicted ports to an address, and that `why` agrees with the filter.
func (n *node) checkAddress(a netip.Addr) error {
	got := n.filter.closedPorts(a)
	want, mayBeOpen := n.model.closedPorts(single(a))
	isPermittedOpen := mayBeOpen && got == noPorts
	if got != want && !isPermittedOpen {
		return fmt.Errorf("the filter closes %v to %v, want %v", got, a, want)
	}

	why, err := n.Server.Why(single(a))
	if err != nil {
		return err
	}
	if shown := portsOf(why.Decision.Scope); shown != got || why.Decision.Drop != (got != noPorts) {
		return fmt.Errorf("why %v shows %v (drop: %t), but the filter closes %v", a, shown, why.Decision.Drop, got)
	}

	isDropped := got != noPorts && !n.model.isOff
	if strings.Contains(why.Words, "is BLOCKED") != isDropped {
		return fmt.Errorf("why %v answers %q; its packets are dropped: %t", a, why.Words, isDropped)
	}
	return nil
}

// checkAnswerToPeer checks that `why` on the other node would learn whether this one drops the packets of an address.
func (n *node) checkAnswerToPeer(a netip.Addr) error {
	request, _ := json.Marshal(cluster.BlockRequest{Prefixes: []netip.Prefix{single(a)}})
	var response cluster.BlockResponse
	if err := json.Unmarshal(n.RespondToPeer(n.world.t.Context(), n.peer.model.name, request), &response); err != nil {
		return err
	}

	report := control.NodeReport{Node: n.model.name, Passes: response.Passes, Blocks: response.Blocks}
	placement := control.PlacementOf(single(a), []control.NodeReport{report})
	closed := n.filter.closedPorts(a)
	isDropped := closed != noPorts && !n.model.isOff
	if (len(placement.Dropping) > 0) != isDropped || isDropped && portsOf(placement.Block.Scope) != closed {
		return fmt.Errorf("the peer is told %+v about %v, but the filter closes %v", response, a, closed)
	}
	return nil
}

func describeBlock(origin string, p netip.Prefix, closed ports, until time.Time) string {
	return fmt.Sprintf("%v on %v until %s by %s", p, closed, until.UTC().Format(time.DateTime), origin)
}

// checkList checks the blocks that `list` shows as effective.
func (n *node) checkList() error {
	var got, want []string
	for _, row := range n.Server.List(block.Query{}).Entries {
		if _, mayBeOpen := n.model.closedPorts(row.Prefix); row.Effective && !mayBeOpen {
			got = append(got, describeBlock(row.Origin, row.Prefix, portsOf(row.Scope), row.Until))
		}
	}

	for _, e := range n.model.entries {
		closed, mayBeOpen := n.model.closedPorts(e.prefix)
		if e.isBlock() && n.model.applies(e, e.prefix) && closed != noPorts && !mayBeOpen {
			want = append(want, describeBlock(e.origin, e.prefix, e.ports, e.until))
		}
	}
	return compare("list shows", got, want)
}

// checkCounters checks the number of blocks that the status reports as made, and that nothing has panicked.
func (n *node) checkCounters() error {
	var status control.Status
	n.Driver.Status(&status, map[string]string{})

	made := 0
	for _, count := range status.Made {
		made += int(count)
	}
	if made != n.model.blocksMade {
		return fmt.Errorf("status counts %d blocks made, want %d", made, n.model.blocksMade)
	}

	if panics := n.Panics.Counts(); len(panics) > 0 {
		return fmt.Errorf("the agent has recovered from panics: %v", panics)
	}
	return nil
}

// checkAlerts checks the alerts about blocked clients that have accepted mail or logins.
func (n *node) checkAlerts() error {
	var got, want []string
	n.Alerts.Redact(func(text string) string { // visits the key of each alert
		if client, ok := strings.CutPrefix(text, "sender "); ok {
			got = append(got, client)
		}
		return text
	})
	for p := range n.model.alerts {
		want = append(want, p.String())
	}
	return compare("there are alerts about", got, want)
}

// compare returns an error unless got and want have the same items, in any order.
func compare(what string, got, want []string) error {
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		return fmt.Errorf("%s %q, want %q", what, got, want)
	}
	return nil
}
