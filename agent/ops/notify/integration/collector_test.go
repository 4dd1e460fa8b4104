package integration_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/ops/reputation"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/gossip"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A webhook records the messages that it receives.
type webhook struct {
	mu   sync.Mutex
	list []string
}

func (h *webhook) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var m struct{ Event, State, Subject, Text string }
	_ = json.NewDecoder(r.Body).Decode(&m) // a decoding error leaves m empty, which fails the test

	h.mu.Lock()
	defer h.mu.Unlock()
	h.list = append(h.list, m.Event+" "+m.State+": "+m.Subject+"\n"+m.Text)
}

// take returns the messages that have arrived since the last call, in the order of their arrival.
func (h *webhook) take() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := h.list
	h.list = nil
	return list
}

// wantPrefixes checks that there is one message for each prefix, and that it starts with that prefix.
func wantPrefixes(t *testing.T, messages []string, prefixes ...string) {
	t.Helper()
	if !slices.EqualFunc(messages, prefixes, strings.HasPrefix) {
		t.Fatalf("got the messages %q\nwant messages that start with %q", messages, prefixes)
	}
}

// serveWebhook starts a webhook on loopback and returns it with its URL.
func serveWebhook(t *testing.T) (*webhook, string) {
	hook := &webhook{}
	srv := httptest.NewServer(hook)
	t.Cleanup(srv.Close)
	return hook, srv.URL
}

// newWebhookAgent returns an agent that delivers its messages to a webhook.
func newWebhookAgent(t *testing.T) (*agenttest.Agent, *webhook) {
	t.Helper()
	hook, url := serveWebhook(t)
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Notify.Webhook = url }))
	agenttest.Go(t, agent.Alerts.Notifier.Run)
	return agent, hook
}

// runCollector returns a Collector without an agent, and starts its deliveries. edit completes its options.
func runCollector(t *testing.T, edit func(*notify.CollectorOptions)) *notify.Collector {
	t.Helper()
	log := healthtest.Logger(t)
	table := block.New(block.Options{Origin: "test"})

	state, _, err := store.OpenWriter(store.WriterOptions{
		Path:     filepath.Join(t.TempDir(), "state.db"),
		Node:     "test",
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Table:    table,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { state.Close() })

	o := notify.CollectorOptions{
		Node:    "test",
		State:   state,
		Table:   table,
		Log:     log,
		Cluster: func() *gossip.Cluster { return nil },
	}
	o.Accounts = accounts.New(config.Default().Privacy.Retention)

	edit(&o)
	c := notify.NewCollector(o)
	agenttest.Go(t, c.Notifier.Run)
	return c
}

// An attack, a log without events and a DNSBL listing each cause one message when they begin and one when they end. A
// restart in between does not change that.
func TestProblemsAreReportedOnceAcrossRestart(t *testing.T) {
	t.Parallel()
	hook, url := serveWebhook(t)

	dnsServer, resolver, _ := resolvetest.Serve(t)
	dnsServer.Set("2.0.0.127.psbl.surriel.com.", "A", "127.0.0.2")
	dnsServer.Set("25.0.18.198.psbl.surriel.com.", "A", "127.0.0.2")
	list, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}

	configure := agenttest.Config(func(c *config.Config) {
		c.Notify.Webhook = url
		c.DNS.Lists = []dnsbl.List{list}
		c.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.0.25/32")}
	})
	agent := agenttest.New(t, agenttest.WithSpamtrap, agenttest.Resolver(resolver), configure)

	now := time.Now().Add(-time.Hour)
	// pass advances the clock and returns the messages that arrived.
	pass := func(span time.Duration) []string {
		for end := now.Add(span); now.Before(end); {
			now = now.Add(30 * time.Second)
			agent.Alerts.Collect(agent.AlertSources(), now)
		}
		agenttest.Eventually(t, "the messages arrive", func() bool {
			return agent.Alerts.Notifier.States()[0].Waiting == 0
		})

		return slices.Sorted(slices.Values(hook.take()))
	}

	stop := agenttest.Go(t, agent.Alerts.Notifier.Run)
	wantPrefixes(t, pass(time.Hour)) // no messages

	// The own address is listed.
	stopLookups := agent.RunLookups(t)
	stopMonitor := agenttest.Go(t, agent.Reputation.Run)
	agenttest.Eventually(t, "the address is listed", func() bool {
		return len(agent.Reputation.ListedAddresses()) == 1
	})
	stopMonitor()
	stopLookups()

	// Ten thousand clients hit a spamtrap.
	agent.Pipeline.Process(&stream.Batch{Input: "mail.log", Lines: agenttest.AttackLines(0, 10_000)})
	if blocks := agent.Table.Count(time.Now()).Blocks; blocks < 9000 {
		t.Fatalf("the attack caused %d blocks, want at least 9000", blocks)
	}

	// A log has 400 lines without an event.
	agent.SelfCheck.CountLines("cron.log", 400, 0)
	agent.SelfCheck.UpdateWarnings(now)

	got := pass(10 * time.Minute)
	wantPrefixes(t, got,
		"attack begins: under attack: 10,000 clients blocked, from ",
		"listed begins: action required: own IP address listed on a DNSBL",
		"logs begins: action required: mail log is not being read")
	for i, words := range []string{
		"mitigated, no action needed",
		"Your IP address 198.18.0.25 is listed on psbl.surriel.com (PSBL).",
		"cron.log: hundreds of lines were read",
	} {
		if !strings.Contains(got[i], words) {
			t.Errorf("message = %q, want it to contain %q", got[i], words)
		}
	}

	// The problems end after a restart. Without own prefixes, no address is listed.
	stop()
	agent.Commit(t)
	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DNS.OwnPrefixes = nil }))
	agenttest.Go(t, agent.Alerts.Notifier.Run)

	agent.SelfCheck.CountLines("cron.log", 1, maillog.CoversMail)
	agent.SelfCheck.UpdateWarnings(now)
	wantPrefixes(t, pass(3*time.Hour),
		"attack ends: resolved after ", "listed ends: resolved after ", "logs ends: resolved after ")

	// No further messages follow, except for the weekly summary if that happens to be due.
	isSummary := func(message string) bool { return strings.HasPrefix(message, "week report: ") }
	wantPrefixes(t, slices.DeleteFunc(pass(20*time.Hour), isSummary))
}

// A block of a client with logins causes a message, and the weekly summary counts its manual unblock.
func TestBlockOfKnownClientIsReported(t *testing.T) {
	t.Parallel()
	agent, hook := newWebhookAgent(t)

	sender := netip.MustParsePrefix("198.18.0.7/32")
	now := time.Now()
	var log agenttest.MailLog
	log.Login(now, "anna@example.org", sender.Addr().String())
	for i := range 12 {
		log.FailedLogin(now, fmt.Sprintf("guess%d@example.org", i), sender.Addr().String())
	}
	agent.ProcessLog(&log)
	agent.Alerts.Collect(agent.AlertSources(), now)

	unblocked := []netip.Prefix{sender, netip.MustParsePrefix("198.18.0.8/32")}
	if _, err := agent.Server.Unblock("root", unblocked, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for range 16 * 24 { // the first summary needs a day of data, so it can be eight days away
		now = now.Add(time.Hour)
		agent.Alerts.Collect(agent.AlertSources(), now)
	}
	agenttest.Eventually(t, "the messages arrive", func() bool {
		return agent.Alerts.Notifier.States()[0].Waiting == 0
	})

	got := hook.take()
	wantPrefixes(t, got[:min(len(got), 3)],
		"sender begins: action required: previously accepted sender blocked",
		"week report: weekly summary: 1 blocked, 1 manually unblocked",
		"week report: weekly summary: 0 blocked, 0 manually unblocked")
	if want := "198.18.0.7 is blocked until "; !strings.Contains(got[0], want) {
		t.Errorf("first message = %q, want it to contain %q", got[0], want)
	}
}

// The score blocks a client with mail, which causes one message. Firewalling it causes another.
func TestFirewallIsReported(t *testing.T) {
	t.Parallel()
	agent, hook := newWebhookAgent(t)
	const client = "198.18.0.7"
	now := time.Now()
	agent.History.SetInstallTime(now.AddDate(0, 0, -10))
	agent.ScoreDeliveries(client, 1, now)

	for round, want := range []string{client + " is blocked until", "firewalled for exceeding its allowance"} {
		var log agenttest.MailLog
		for i := range 40 {
			log.Printf(now, "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <n%d@example.org>: "+
				"Recipient address rejected: User unknown; from=<a@example.net> to=<n%[2]d@example.org> proto=ESMTP",
				client, 1000*round+i)
		}
		log.Printf(now, "smtpd[7]: disconnect from unknown[%s] ehlo=1 mail=1 rcpt=0/40 commands=2/42", client)
		agent.ProcessLog(&log)

		otherMail := maillog.Event{Kind: maillog.Delivered, Count: 10, HasVerifiedName: true}
		otherMail.Source = netip.MustParseAddr("198.51.100.1")
		agent.Driver.Submit(engine.Event{Event: &otherMail})
		agent.Driver.Submit(engine.Tick{})
		query := engine.PTRQuery{Client: netip.MustParseAddr(client)}
		agent.Driver.Submit(engine.PTRResult{PTRQuery: query, State: resolve.StateNone})

		for hour := range 3 {
			agent.Alerts.Collect(agent.AlertSources(), now.Add(time.Duration(3*round+hour)*time.Hour))
		}
		agenttest.Eventually(t, "a message has "+want, func() bool {
			return strings.Contains(strings.Join(hook.take(), "\n"), want)
		})
	}
}

// Password guessing causes a message. A login from a new network during the attack causes another one at once.
func TestBruteForceOnAccountIsReported(t *testing.T) {
	t.Parallel()
	agent, hook := newWebhookAgent(t)

	now := time.Now()
	var log agenttest.MailLog
	log.Login(now, "anna@example.org", "203.0.113.7")
	log.DistributedBruteForce(now, "anna@example.org", 100)
	log.Login(now, "anna@example.org", "192.0.2.7")

	agent.ProcessLog(&log)
	agent.Alerts.Collect(agent.AlertSources(), time.Now())
	agenttest.Eventually(t, "the messages arrive", func() bool { return agent.Alerts.Notifier.States()[0].Sent == 2 })

	all := strings.Join(hook.take(), "\n")
	for _, words := range []string{
		"guess begins: brute-force attack on an account",
		"login begins: action required: login from a new network",
		"successful login from a new network (192.0.2.0/24)",
	} {
		if !strings.Contains(all, words) {
			t.Errorf("messages = %q, want them to contain %q", all, words)
		}
	}
}

// The number of guessed accounts in messages is limited, to leave room for other problems. The earliest are kept.
func TestEarlierAttacksDoNotHideBruteForceAlerts(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now().Truncate(time.Second)

	// guess makes n users log in, and then 90 networks guess the password of each.
	guess := func(first, n int, at time.Time) {
		for i := range n {
			e := maillog.Event{
				Kind:   maillog.AuthSuccess,
				Login:  fmt.Appendf(nil, "user%d", first+i),
				Source: netip.MustParseAddr("203.0.113.7"),
				Time:   at,
				Count:  1,
			}
			agent.Logins.Observe(&e, now)
			e.Kind = maillog.AuthFailure
			for j := range 90 {
				e.Source = netip.AddrFrom4([4]byte{198, 18, byte(j), 1})
				agent.Logins.Observe(&e, now)
			}
		}
	}

	// Ninety accounts are attacked, and a minute later ninety others.
	guess(500, 90, now.Add(-time.Minute))
	guess(0, 90, now)

	list := agent.Alerts.BruteForceAlerts(now)
	if len(list) != 180 {
		t.Fatalf("BruteForceAlerts returned %d alerts, want 180", len(list))
	}
	if list[0].Key != "user500" {
		t.Errorf("the first alert is about %s, want user500", list[0].Key)
	}
}

func TestRapidFailuresFromTheOwnersAddressRaiseAnAlert(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	e := maillog.Event{Login: []byte("nas"), Source: netip.MustParseAddr("203.0.113.7"), Time: now, Count: 1}
	for _, e.Kind = range []maillog.Kind{maillog.AuthSuccess, maillog.AuthFailure} {
		agent.Logins.Observe(&e, now)
	}

	agent.Logins.ReportRapidFailures(&e, now)

	list := agent.Alerts.BruteForceAlerts(now)
	if len(list) != 1 || !strings.Contains(list[0].Text, "Account nas: rapid failed logins from 203.0.113.7") {
		t.Errorf("BruteForceAlerts = %+v, want one alert that names the account and the address", list)
	}
}

func TestRapidFailuresUnderDormantNameRaiseAnAlert(t *testing.T) {
	t.Parallel()
	const office = "203.0.113.7"
	agent := agenttest.New(t)
	now := time.Now()

	var log agenttest.MailLog
	for days := 7; days >= 0; days-- {
		log.Login(now.Add(-time.Duration(days)*24*time.Hour), "anna", office)
	}
	for range 100 {
		log.FailedLogin(now, "scanner", office)
	}
	agent.ProcessLog(&log)
	agent.Logins.Tick(now.Add(time.Hour))

	list := agent.Alerts.BruteForceAlerts(now)
	if len(list) != 1 || !strings.Contains(list[0].Text, "Account scanner: rapid failed logins from "+office) {
		t.Errorf("BruteForceAlerts = %+v, want one alert with the name and the address", list)
	}
}

// A failed delivery is a warning in the status, and that warning does not cause another message.
func TestFailedDeliveryRaisesStatusWarning(t *testing.T) {
	t.Parallel()
	from := notify.Sources{ListedAddresses: func() []reputation.OwnAddress { return nil }}
	c := runCollector(t, func(o *notify.CollectorOptions) {
		o.Destinations.Notify.Command = "/nowhere/secret"
		from.Status = func() (control.Status, map[string]string) {
			// Of these warnings, only the one about the unread log causes a message.
			warnings := map[string]string{"own 192.0.2.1": "x", "unread x": "x is gone", "config on disk": "x"}
			return control.Status{}, warnings
		}
	})

	test, err := api.NewReportHandler(api.ReportOptions{Alerts: c}).TestNotify(t.Context())
	if err != nil {
		t.Fatalf("TestNotify: %v", err)
	}
	if len(test.Answers) != 1 || !strings.Contains(test.Answers[0].Error, "no such file") {
		t.Errorf("TestNotify = %+v, want one result with an error about the missing file", test)
	}

	c.CallListingHook(time.Now(), "listed") // no hook is configured
	c.Collect(from, time.Now())
	c.Collect(from, time.Now().Add(time.Hour))
	warnings := map[string]string{}
	var s control.Status
	agenttest.Eventually(t, "the failure is in the status", func() bool {
		c.Report(&s, warnings)
		return len(warnings) == 1
	})

	text := warnings["messages command /nowhere/secret"]
	if !strings.Contains(text, "no such file") || !strings.Contains(text, "1 queued") {
		t.Errorf("warning = %q, want it to name the missing file and 1 queued message", text)
	}
	if got := s.Notify[0].Waiting; got != 1 {
		t.Errorf("%d messages are waiting, want 1", got)
	}
}

// A flood of unknown clients causes a message. If blocked sources get through, no message claims that the attack is
// contained.
func TestFloodIsReported(t *testing.T) {
	t.Parallel()
	hook, url := serveWebhook(t)
	now := time.Now()
	status := control.Status{Flood: &control.Flood{Since: now}}
	warnings := map[string]string{
		"flood few the mail server": "connections are queuing",
		"unenforced":                "9 blocklist entries are missing from the eBPF filter",
	}

	from := notify.Sources{ListedAddresses: func() []reputation.OwnAddress { return nil }}
	c := runCollector(t, func(o *notify.CollectorOptions) {
		o.Destinations.Notify.Webhook = url
		from.Status = func() (control.Status, map[string]string) { return status, maps.Clone(warnings) }
	})

	for i := range 300 {
		c.Notifier.RecordBlock(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), 32), now, true)
	}
	for range 20 {
		c.Collect(from, now)
		now = now.Add(30 * time.Second)
	}

	agenttest.Eventually(t, "the messages arrive", func() bool { return c.Notifier.States()[0].Waiting == 0 })
	wantPrefixes(t, slices.Sorted(slices.Values(hook.take())),
		"attack begins: under attack: 300 clients blocked\n",
		"flood begins: connection flood from unknown clients; known senders unaffected, no action needed\n",
		"full begins: action required: mail server saturated\n",
		"packets begins: action required: blocks are not being enforced\n")
}

func TestAlertAboutBlockMentionsDryRun(t *testing.T) {
	t.Parallel()
	for _, isDryRun := range []bool{false, true} {
		hook, url := serveWebhook(t)
		agent := agenttest.New(t, agenttest.Config(func(c *config.Config) {
			c.Notify.Webhook = url
			c.DryRun = isDryRun
		}))
		agenttest.Go(t, agent.Alerts.Notifier.Run)

		const mayBeLegitimate = true
		now := time.Now()
		verdict := score.Verdict{Prefix: netip.MustParsePrefix("198.18.0.7/32")}
		agent.Alerts.RecordBlock(&verdict, &block.Entry{Until: now.AddDate(0, 0, 3)}, mayBeLegitimate, now)
		for hour := range 3 {
			agent.Alerts.Collect(agent.AlertSources(), now.Add(time.Duration(hour)*time.Hour))
		}

		var alert string
		agenttest.Eventually(t, "the alert arrives", func() bool {
			_, alert, _ = strings.Cut(strings.Join(hook.take(), "\n"), "198.18.0.7 is blocked until")
			return alert != ""
		})
		if got := strings.Contains(alert, "(this is a dry run"); got != isDryRun {
			t.Errorf("the alert %q mentions a dry run: %t, want %t", alert, got, isDryRun)
		}
	}
}
