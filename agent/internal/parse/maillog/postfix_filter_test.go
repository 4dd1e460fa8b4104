package maillog

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	firstClient  = "192.0.2.7"
	filterClient = "localhost[127.0.0.1]"
	filterRelay  = "127.0.0.1[127.0.0.1]:10024"
	restartHere  = "restart"
)

// A testMail writes the log lines of a message. The first letter of a recipient selects its result.
type testMail struct {
	from string
	to   []string
}

func (m testMail) queued(id, client string) []string {
	return []string{
		fmt.Sprintf("smtpd[1]: %s: client=%s", id, client),
		fmt.Sprintf("qmgr[2]: %s: from=<%s>, size=9, nrcpt=%d (queue active)", id, m.from, len(m.to)),
	}
}

func (m testMail) relayed(id, relay, reply string) (lines []string) {
	for _, to := range m.to {
		lines = append(lines,
			fmt.Sprintf("smtp[3]: %s: to=<%s@example.org>, relay=%s, status=sent (250 %s)", id, to, relay, reply))
	}
	return append(lines, "qmgr[2]: "+id+": removed")
}

func (m testMail) piped(id, service string) (lines []string) {
	const format = "pipe[3]: %s: to=<%s@example.org>, relay=%s, status=sent (delivered via %[3]s service)"
	for _, to := range m.to {
		lines = append(lines, fmt.Sprintf(format, id, to, service))
	}
	return append(lines, "qmgr[2]: "+id+": removed")
}

func (m testMail) delivered(id string) (lines []string) {
	results := map[byte]string{
		'm': `to=<%s@example.org>, relay=virtual, status=sent (delivered to maildir)`,
		'u': `to=<%s@example.org>, relay=virtual, status=bounced (unknown user: "x")`,
		'f': `to=<%s@example.org>, relay=virtual, status=deferred (full)`,
		'd': `to=<%s@example.org>, relay=none, dsn=2.0.0, status=sent (discarded)`,
		'c': `to=<all@example.org>, orig_to=<%s@example.org>, relay=virtual, status=sent (delivered to maildir)`,
		'a': `to=<former@example.org>, orig_to=<%s@example.org>, relay=virtual, status=bounced (unknown user: "x")`,
	}
	for _, to := range m.to {
		lines = append(lines, "virtual[4]: "+id+": "+fmt.Sprintf(results[to[0]], to))
	}
	return append(lines, "qmgr[2]: "+id+": removed")
}

// firstClientEvents returns the sorted events of firstClient, one in each line, and its number of pending
// recipients.
func firstClientEvents(t *testing.T, lines []string) string {
	t.Helper()
	options := Options{Recipients: true, HoldEvents: true}
	p := New(options)

	var events []string
	pending := 0
	for _, line := range lines {
		if line == restartHere {
			p = restart(t, p, options)
			continue
		}
		e := parseEvent(p, syslogLine("postfix/%s", line))
		for more := true; more; more = p.ReleaseAt(time.Time{}, &e) != nil {
			if e.Source.String() != firstClient {
				continue
			}
			pending += int(e.Pending)
			if e.Kind != Recipient || e.User != noName {
				events = append(events, fmt.Sprintln(e.Kind, e.Count, e.User, e.OrigRecipient, e.RevokesDelivery))
			}
		}
	}
	slices.Sort(events)
	return strings.Join(events, "") + fmt.Sprintln(pending, "pending")
}

// allOrders returns every merge of a and b that keeps the order of each.
func allOrders(a, b []string) (orders [][]string) {
	if len(a) == 0 || len(b) == 0 {
		return [][]string{slices.Concat(a, b)}
	}
	for _, rest := range allOrders(a[1:], b) {
		orders = append(orders, slices.Concat(a[:1], rest))
	}
	for _, rest := range allOrders(a, b[1:]) {
		orders = append(orders, slices.Concat(b[:1], rest))
	}
	return orders
}

func TestContentFilterDoesNotChangeEvents(t *testing.T) {
	for _, from := range []string{"a@example.net", ""} {
		for _, to := range []string{
			"mailbox", "unknown", "full", "discarded", "alias", "catchall1 catchall2", "unknown1 mailbox unknown2",
		} {
			checkFilters(t, testMail{from, strings.Fields(to)})
		}
	}
}

// checkFilters compares the events of a message without a filter with those for each filter and order of lines.
func checkFilters(t *testing.T, m testMail) {
	const reply = "2.0.0 Ok: queued as 4AB002"
	arrival := m.queued("4AB001", "unknown["+firstClient+"]")
	want := firstClientEvents(t, slices.Concat(arrival, m.delivered("4AB001")))

	for name, tt := range map[string]struct {
		arrival, handoff []string
		xforward         string
		isUnnamed        bool // such a copy is not followed across a restart
	}{
		"TCP":         {arrival: arrival, handoff: m.relayed("4AB001", filterRelay, reply)},
		"Unix socket": {arrival: arrival, handoff: m.relayed("4AB001", "mx[private/filter]", reply)},
		"other copy named": {
			arrival:   slices.Concat(arrival, m.queued("4AB003", filterClient)),
			handoff:   m.relayed("4AB001", filterRelay, "Ok: queued as 4AB003"),
			isUnnamed: true,
		},
		"pipe": {arrival: arrival, handoff: m.piped("4AB001", "scanner"), isUnnamed: true},
		"XFORWARD": {
			arrival:  arrival,
			handoff:  m.relayed("4AB001", filterRelay, "Ok"),
			xforward: ", orig_queue_id=4AB001, orig_client=unknown[192.0.2.99]",
		},
		"two filters": {
			arrival: slices.Concat(arrival, m.queued("4AB003", filterClient)),
			handoff: slices.Concat(
				m.relayed("4AB003", filterRelay, reply), m.relayed("4AB001", filterRelay, "Ok: queued as 4AB003")),
		},
		"before-queue": {
			arrival: []string{"smtpd[5]: NOQUEUE: client=unknown[" + firstClient + "]"},
			handoff: []string{"smtpd[5]: proxy-accept: END-OF-MESSAGE: 250 " + reply +
				"; from=<" + m.from + "> to=<x@example.org> proto=ESMTP helo=<h>"},
		},
	} {
		copied := slices.Concat(m.queued("4AB002", filterClient+tt.xforward), m.delivered("4AB002"))
		orders := allOrders(tt.handoff, copied[1:])
		if !tt.isUnnamed {
			orders = append(orders, slices.Concat(tt.handoff, []string{restartHere}, copied[1:]))
		}
		if tt.xforward == "" && !tt.isUnnamed {
			orders = append(orders, slices.Concat([]string{restartHere}, copied[1:], tt.handoff))
		}

		for _, order := range orders {
			lines := slices.Concat(tt.arrival, copied[:1], order)
			if got := firstClientEvents(t, lines); got != want {
				t.Fatalf("%s: the lines\n%s\nyield\n%swant\n%s", name, strings.Join(lines, "\n"), got, want)
			}
		}
	}
}

func TestUnrelatedBounceIsNotChargedToFirstClient(t *testing.T) {
	const reply = "Ok: queued as 4AB002"
	m := testMail{"a@example.net", []string{"unknown"}}
	arrival := m.queued("4AB001", "unknown["+firstClient+"]")
	handoff := m.relayed("4AB001", filterRelay, reply)

	for name, tt := range map[string]struct {
		secondClient string
		handoff      []string
	}{
		"remote server":   {filterClient, m.relayed("4AB001", "mx.example.com[198.51.100.1]:25", reply)},
		"external client": {"unknown[192.0.2.8]", handoff},
		"local user":      {filterClient + ", sasl_method=PLAIN, sasl_username=anna", handoff},
		"other recipient": {filterClient, testMail{to: []string{"other"}}.relayed("4AB001", filterRelay, reply)},
		"alias that was expanded before the filter": {
			filterClient, []string{strings.Replace(handoff[0], "relay=", "orig_to=<info@example.org>, relay=", 1)},
		},
	} {
		for _, order := range allOrders(tt.handoff, m.delivered("4AB002")) {
			got := firstClientEvents(t, slices.Concat(arrival, m.queued("4AB002", tt.secondClient), order))
			if strings.Contains(got, UnknownRecipient.String()) {
				t.Errorf("%s: %q yields\n%swant no unknown recipient", name, order, got)
			}
		}
	}
}

func TestEarlyResultsAreBounded(t *testing.T) {
	p := New(Options{Recipients: true, HoldEvents: true})
	m := testMail{"a@example.net", slices.Repeat([]string{"unknown"}, 2*maxEarlyResults)}
	for _, line := range slices.Concat(m.queued("4AB002", filterClient), m.delivered("4AB002")) {
		parseEvent(p, syslogLine("postfix/%s", line))
	}

	if got := len(p.postfix.filter.early); got != maxEarlyResults {
		t.Errorf("the parser keeps %d early results, want %d", got, maxEarlyResults)
	}
}
