package dnsbltest

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"text/tabwriter"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A column is a client of the table.
type column struct {
	name string
	client
	isDelisted bool // it is delisted between its first and second trial
}

var columns = []column{
	{name: "slow bot", client: client{codes: []string{xbl}, attempts: 4, pause: 10 * time.Minute, recipients: 1}},
	{name: "fast bot", client: client{codes: []string{xbl, pbl}, attempts: 120, pause: time.Second / 4, recipients: 1}},
	{name: "PBL bot", client: client{codes: []string{pbl}, attempts: 4, pause: time.Minute, recipients: 1}},
	{
		name:   "partner",
		client: client{codes: []string{css}, isKnown: true, attempts: 20, pause: time.Minute, recipients: 2},
	},
	{
		name:       "new sender",
		client:     client{codes: []string{css}, attempts: 2, pause: 5 * time.Minute, recipients: 2},
		isDelisted: true,
	},
}

// These are the results that agree with the rule. Any other names its faults.
const (
	notBlocked = "-"
	blocked    = "blocked" // in its second session, for three days, with a trial after three hours
	lifted     = "lifted"  // the same, and it delivers in the first trial after its delisting, which ends the block
)

// expected applies the rule. If the setup departs from it, reason says why.
func expected(s setup, c column) (result, reason string) {
	if c.isKnown {
		return notBlocked, ""
	}
	if reason := s.exception(c.codes); reason != "" {
		return notBlocked, reason
	}
	if c.isDelisted {
		return lifted, ""
	}
	return blocked, ""
}

// TestTableOfSetups runs each client against each setup. With -v, it prints the results.
func TestTableOfSetups(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	var out strings.Builder
	table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "server\tsetting")
	for _, c := range columns {
		fmt.Fprint(table, "\t", c.name)
	}

	for _, server := range servers {
		for _, setting := range settings {
			withoutUsers := checkSetup(t, setup{server: server, setting: setting})
			withUsers := checkSetup(t, setup{server: server, setting: setting, hasUsers: true})

			fmt.Fprintf(table, "\n%s\t%s", server.name, setting.name)
			for i := range columns {
				cells := slices.Compact([]string{withoutUsers[i], withUsers[i]})
				fmt.Fprint(table, "\t", strings.Join(cells, " / "))
			}
		}
	}
	must(t, table.Flush())

	out.WriteString("\n\nA / B: without and with users who log in; -: not blocked; !: wrong")
	for i, reason := range footnotes {
		fmt.Fprintf(&out, "\n(%d) %s", i+1, reason)
	}
	t.Log("\n" + out.String())
}

var footnotes = []string{needsLists, needsPoints, needsPort}

// checkSetup tests a setup in a subtest, and returns its cells of the table.
func checkSetup(t *testing.T, s setup) []string {
	cells := slices.Repeat([]string{"no result"}, len(columns))
	t.Run(s.String(), func(t *testing.T) {
		var results []string
		synctest.Test(t, func(t *testing.T) { results = startHost(t, s).runColumns() })

		for i, got := range results {
			want, reason := expected(s, columns[i])
			switch {
			case got != want:
				t.Errorf("%s: got %q, want %q (%s)", columns[i].name, got, want, cmp.Or(reason, "the rule"))
				cells[i] = "!" + got
			case reason != "":
				cells[i] = fmt.Sprintf("%s (%d)", got, slices.Index(footnotes, reason)+1)
			default:
				cells[i] = got
			}
		}
	})
	return cells
}

// An observation records what has happened to a client.
type observation struct {
	column
	wasBlocked bool
	faults     []string
}

func (o *observation) faultIf(applies bool, fault string) {
	if applies {
		o.faults = append(o.faults, fault)
	}
}

func (o *observation) result() string {
	switch {
	case len(o.faults) > 0:
		return strings.Join(o.faults, ", ")
	case !o.wasBlocked:
		return notBlocked
	case o.isDelisted:
		return lifted
	}
	return blocked
}

// runColumns returns the result for each column.
func (h *host) runColumns() (results []string) {
	var all []*observation
	for i, c := range columns {
		c.addr = netip.AddrFrom4([4]byte{198, 18, byte(i), 1})
		h.introduce(&c.client)
		all = append(all, &observation{column: c})
	}

	h.wait(10 * time.Minute)
	for _, o := range all {
		h.observeBlock(o)
	}
	for _, phase := range []func(*observation){h.observeTrial, h.observeDelisting} {
		if slices.ContainsFunc(all, func(o *observation) bool { return o.wasBlocked }) {
			h.retryAndAwaitTrial(all...)
		}
		for _, o := range all {
			phase(o)
		}
	}

	for _, o := range all {
		results = append(results, o.result())
	}
	return results
}

// observeBlock lets the client make its attempts, and examines the block.
func (h *host) observeBlock(o *observation) {
	sessions := h.attemptUntilBlocked(&o.client)
	o.wasBlocked = sessions > 0
	if !o.wasBlocked || o.isKnown {
		return
	}

	// If the log does not show where the fast bot's sessions end, it may be blocked at any time in its 30 seconds.
	showsSessions := h.server.isPostfix() || o.pause > time.Second
	o.faultIf(sessions < 2, "early")
	o.faultIf(sessions > 2 && showsSessions, "late")

	decision := h.decision(o.addr)
	o.faultIf(decision.By.Cause != block.DNSBL, "wrong cause")
	o.faultIf(decision.Scope != block.ScopeMX, "wrong ports")
	o.faultIf(time.Until(decision.Until).Round(time.Hour) != 72*time.Hour, "wrong duration")
	o.faultIf(h.attempt(&o.client), "early trial")
}

// retryAndAwaitTrial lets the blocked clients retry during their pause, and waits for its end.
func (h *host) retryAndAwaitTrial(all ...*observation) {
	h.wait(5 * time.Minute)
	for _, o := range all {
		if o.wasBlocked && !o.isKnown {
			o.faultIf(h.attempt(&o.client), "early trial")
		}
	}
	h.wait(3 * time.Hour)
}

// observeTrial lets a blocked client fail its first trial.
func (h *host) observeTrial(o *observation) {
	if !o.wasBlocked || o.isKnown {
		return
	}

	o.faultIf(!h.attempt(&o.client), "no trial")
	h.wait(10 * time.Second)
	o.faultIf(h.attempt(&o.client), "trial not ended")

	if o.isDelisted {
		h.dnsbl.set(o.addr)
	}
}

// observeDelisting lets a delisted client deliver. The others must remain as they were.
func (h *host) observeDelisting(o *observation) {
	if !o.isDelisted {
		o.faultIf(h.blocks(o.addr) != o.wasBlocked, "changed later")
		return
	}

	h.deliver(o.addr)
	h.wait(time.Minute)
	o.faultIf(h.blocks(o.addr), "not lifted")
}
