package reputation

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/store"
)

// This file reports changes in the DNSBL listings of the site's own addresses to the audit trail, the log, the status
// report and the dns.own_hook program.

const (
	statusStateKey     = "reputation" // state file key of the statuses and events
	historyStateKey    = "own_past"   // state file key of the listing history
	maxListingWarnings = 5            // limit on the number of listings that get their own status warning
	dailyBudgetDivisor = 4            // scheduled checks use at most a quarter of a DNSBL's daily query budget
)

// awaitListsDelay is the pause while no DNSBL is known. It also gives the agent time to read the mail server's
// settings.
const awaitListsDelay = 2 * time.Second

// A ListSet is the DNSBLs of dns.lists or of the mail server.
type ListSet interface {
	ListQuerier
	Lists() []dnsbl.List
}

// Monitor runs a Checker within the agent. The Checker periodically looks up the site's own IP addresses on DNSBLs. The
// Monitor persists its state, adds the listings to the status report, and runs the dns.own_hook program when they
// change.
type Monitor struct {
	Checker   *Checker // nil if dns.own is not set
	Host      MailHost
	lists     ListSet
	startedAt time.Time
	state     *store.Writer
	hook      func(now time.Time, args ...string) // calls dns.own_hook
	log       *slog.Logger
}

// NewMonitor returns a Monitor whose state is restored from the state file. mxs supplies the local mail domains and the
// HELO name. If lists is nil or no own addresses are configured, the Monitor has no Checker and does nothing.
func NewMonitor(
	cfg *config.DNS, lists ListSet, resolver Resolver, mxs *allowlist.OwnMXs, state *store.Writer,
	now func() time.Time, hook func(now time.Time, args ...string), log *slog.Logger,
) (*Monitor, error) {
	m := &Monitor{
		Host:      MailHost{Resolver: resolver, OwnPrefixes: cfg.OwnPrefixes, Domains: mxs.Domains, Helo: mxs.HeloName},
		lists:     lists,
		startedAt: time.Now(),
		state:     state,
		hook:      hook,
		log:       log,
	}
	saved := state.TakePersistedValue(statusStateKey)
	savedHistory := state.TakePersistedValue(historyStateKey)
	if len(cfg.OwnPrefixes) == 0 || lists == nil {
		return m, nil
	}

	checker, err := NewChecker(Options{
		Own:          cfg.OwnPrefixes,
		Lists:        lists,
		DailyLimit:   dailyCheckLimit(cfg.Lists),
		Saved:        saved,
		SavedHistory: savedHistory,
		OnEvent:      m.handleEvent,
		Now:          now,
		Log:          log,
	})
	if err != nil {
		return nil, err
	}

	m.Checker = checker
	state.Register(statusStateKey, checker.Save)
	state.Register(historyStateKey, checker.SaveHistory)
	return m, nil
}

// dailyCheckLimit returns how many of the site's own addresses may be checked per day. The limit leaves most of each
// DNSBL's daily query budget for looking up SMTP clients.
func dailyCheckLimit(lists []dnsbl.List) int {
	limit := MaxDailyChecks
	for _, list := range lists {
		if list.DailyBudget > 0 {
			limit = min(limit, max(1, list.DailyBudget/dailyBudgetDivisor))
		}
	}
	return limit
}

// eventLogMessages holds the log message for each kind of listing event.
var eventLogMessages = map[string]string{
	Listed:   "own IP address listed",
	Delisted: "own IP address delisted",
	Changed:  "return codes for own IP address changed",
}

// handleEvent writes a DNSBL listing event to the log and the audit trail, and passes it to the dns.own_hook program.
func (m *Monitor) handleEvent(event Event) {
	log := m.log.Warn
	if event.What == Delisted {
		log = m.log.Info
	}
	log(eventLogMessages[event.What],
		"address", event.Address, "list", event.List, "codes", hint.List(event.Codes),
		"description", event.Words, "text", event.TXT)

	detail := event.List
	if event.Words != "" {
		detail += ": " + event.Words
	}
	m.state.Audit(store.Audit{
		Time:   event.Time,
		Who:    "agent",
		Action: event.What,
		Prefix: netip.PrefixFrom(event.Address, event.Address.BitLen()),
		Detail: detail,
	})
	m.state.ScheduleCommit()

	// The hook's arguments are, for example: listed 192.0.2.25 bl.example.net 127.0.0.2,127.0.0.4 DESCRIPTION
	codes := strings.ReplaceAll(hint.List(event.Codes), " ", "")
	m.hook(event.Time, event.What, event.Address.String(), event.List, codes, event.Words)
}

// Run monitors the addresses until ctx is canceled.
func (m *Monitor) Run(ctx context.Context) {
	if m.Checker == nil {
		return
	}

	for len(m.lists.Lists()) == 0 {
		if !task.Sleep(ctx, awaitListsDelay) {
			return
		}
	}
	m.Checker.Run(ctx)
}

var errNoOwnAddresses = &control.Error{
	Status: http.StatusNotFound,
	Text:   "no own IP addresses are monitored",
	Hint:   "set `dns: {own: [192.0.2.25]}` in the config",
}

func errNeverMonitored(addr netip.Addr) error {
	return &control.Error{
		Status: http.StatusNotFound,
		Text:   addr.String() + " has never been monitored",
		Hint: "add your IP addresses and networks to dns.own in the config, " +
			"or run `mxshieldctl lookup` to check any IP address",
	}
}

// Report implements `mxshieldctl reputation`. If only is a valid address, the report covers just that address. limit
// applies to the number of events, and to that of past listings.
func (m *Monitor) Report(only netip.Addr, limit int) (control.Reputation, error) {
	checker := m.Checker
	if checker == nil {
		return control.Reputation{}, errNoOwnAddresses
	}

	if only.IsValid() {
		canonical, ok := checker.CanonicalAddr(only)
		if !ok {
			return control.Reputation{}, errNeverMonitored(only)
		}
		only = canonical
	}

	isExcluded := func(o OwnAddress) bool { return only.IsValid() && o.Address != only }
	own := slices.DeleteFunc(checker.Addresses(), isExcluded)
	var addrs []netip.Addr
	for _, o := range own {
		addrs = append(addrs, o.Address)
	}

	// The lists are not nil, so that they are never null in JSON.
	report := control.Reputation{Now: time.Now().UTC(), Own: []control.OwnAddress{}}
	for i, history := range checker.History(addrs...) {
		report.Own = append(report.Own, reportAddress(own[i], history))
	}
	report.Events = append([]Event{}, checker.Events(only, limit)...)
	report.Listings = append([]Listing{}, checker.Listings(only, limit)...)
	return report, nil
}

// reportAddress converts the status and the history of an address to their form in the control API.
func reportAddress(own OwnAddress, history AddressHistory) control.OwnAddress {
	report := control.OwnAddress{
		Address: own.Address,
		Asked:   own.LastQuery.UTC(),
		Next:    own.NextQuery.UTC(),
		Lists:   []control.OwnListStatus{},
		Fit:     string(history.Suitability),
		Words:   history.Summary,
	}

	for _, s := range own.Lists {
		status := control.OwnListStatus{ListAnswer: evidence.ListAnswer(s.Answer), Since: s.Since, Checked: s.Checked}
		status.Zone = s.List
		status.Says = string(s.Result)
		status.Why = s.LastError
		report.Lists = append(report.Lists, status)
	}
	return report
}

// Status adds the DNSBL status of the site's own addresses to the agent's status report, with a warning for each
// listing.
func (m *Monitor) Status(status *control.Status, warnings map[string]string) {
	if m.Checker == nil {
		return
	}

	counts, listed := m.Checker.Listed()
	status.Own = counts
	if len(m.lists.Lists()) == 0 && time.Since(m.startedAt) > awaitListsDelay {
		warnings["no lists for dns.own"] = "the addresses in dns.own are not checked, because no DNSBL is known; " +
			"add one to dns.lists, as in `lists: [zen.spamhaus.org]`"
	}

	listings := 0
	for _, own := range listed {
		for _, l := range own.Lists {
			if l.Result != dnslist.Listed {
				continue
			}
			listings++
			if listings <= maxListingWarnings {
				warnings["own "+own.Address.String()+" "+l.List] = fmt.Sprintf(
					"your IP address %s is listed on %s%s since %s or earlier; other sites may reject your mail",
					own.Address, l.List, control.Parenthesize(l.Answer.Description), control.LocalTime(l.Since))
			}
		}
	}
	if listings > maxListingWarnings {
		warnings["own more"] = fmt.Sprintf(
			"your IP addresses have %d DNSBL listings in total; run `mxshieldctl reputation` to see them all", listings)
	}
}

// ListedAddresses returns the monitored addresses that are on at least one DNSBL.
func (m *Monitor) ListedAddresses() []OwnAddress {
	if m.Checker == nil {
		return nil
	}
	_, listed := m.Checker.Listed()
	return listed
}
